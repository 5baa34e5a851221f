//! Calls that make a child process or a thread without libc's fork handlers.
//!
//! Each runs inside a [`Cloning`], so the child is a plain thread whose calls pass the hooks by. A
//! fiber that would run beside the child with the same thread-locals first gets a thread of its
//! own. fiberize has moved its fibers before it calls this file.

use crate::errno::{Result, return_long};
use crate::real_os::disk::position;
use crate::{per_thread, real};
use core::ffi::{c_int, c_long, c_void};
use libc::{CLONE_THREAD, CLONE_VFORK, CLONE_VM, SIGCHLD, pid_t};
use squall_fiber::child::Cloning;
use squall_fiber::with_current;

/// `struct clone_args`.
type CloneArguments = [u64; 11];
const STACK_WORD: usize = 5;

/// The `CLONE_` flags of a call.
#[derive(Debug, Clone, Copy)]
pub struct CloneFlags(pub c_int);

impl CloneFlags {
    /// Returns `None` if the system call makes no child.
    ///
    /// # Safety
    /// The arguments are valid for the call.
    pub unsafe fn of(number: c_long, arguments: [c_long; 6]) -> Option<Self> {
        match number {
            libc::SYS_clone => Some(Self(arguments[0] as c_int)),
            // SAFETY: by the contract.
            libc::SYS_clone3 => unsafe { read(arguments) }.map(|words| Self(words[0] as c_int)),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_fork => Some(Self(SIGCHLD)),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_vfork => Some(Self(SIGCHLD | CLONE_VM | CLONE_VFORK)),
            _ => None,
        }
    }

    fn has(self, flag: c_int) -> bool {
        (self.0 & flag) != 0
    }

    /// Whether the child runs in the caller's memory while the caller continues.
    pub fn runs_beside_caller(self) -> bool {
        self.has(CLONE_VM) && !self.has(CLONE_VFORK)
    }
}

/// Copies the arguments of `clone3`. `None` if the kernel refuses them, as it does for a probe.
///
/// # Safety
/// The pointer is null or valid.
unsafe fn read([address, bytes, ..]: [c_long; 6]) -> Option<CloneArguments> {
    const BYTES_MIN: c_long = 64;
    (address != 0 && bytes >= BYTES_MIN).then(|| {
        let mut words = CloneArguments::default();
        let bytes = size_of_val(&words).min(bytes as usize);
        // SAFETY: by the contract.
        unsafe { words.as_mut_ptr().cast::<u8>().copy_from(address as *const u8, bytes) };
        words
    })
}

fn prepare(name: &'static str, flags: CloneFlags) -> Result<()> {
    position::note_child();
    with_current(|current| match current.filter(|_| !cfg!(fiberize)) {
        Some(current) if flags.runs_beside_caller() => per_thread::dedicate(current, name),
        // The thread that makes a child is its tracer after PTRACE_TRACEME, and its end sends the
        // parent-death signal. So even `vfork`, which blocks that thread, does not borrow one.
        current => {
            current.inspect(|current| current.stay_on_worker());
            Ok(())
        }
    })
}

/// Calls `make`, which returns as `fork` does.
fn make_child(
    name: &'static str,
    flags: CloneFlags,
    make: impl FnOnce(Cloning) -> c_long,
) -> c_long {
    if let Err(errno) = prepare(name, flags) {
        return return_long(Err(errno));
    }
    let cloning = Cloning::begin();
    let child = make(cloning);
    // SAFETY: a child that shares memory has its own stack, and does not return here.
    unsafe {
        match child {
            0 => cloning.end_in_child(),
            1.. if flags.runs_beside_caller() && !flags.has(CLONE_THREAD) => {
                cloning.end_beside_child();
            }
            _ => cloning.end(),
        }
    }
    child
}

/// Makes a system call for which [`CloneFlags::of`] has returned `flags`.
///
/// # Safety
/// As for the system call.
pub(super) unsafe fn system_call(
    mut number: c_long,
    mut arguments: [c_long; 6],
    flags: CloneFlags,
) -> c_long {
    // SAFETY: by the contract.
    let mut words = (number == libc::SYS_clone3).then(|| unsafe { read(arguments) }).flatten();
    let has_stack = match words {
        Some(words) => words[STACK_WORD] != 0,
        None => number == libc::SYS_clone && arguments[1] != 0,
    };
    if has_stack {
        type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;
        let [a, b, c, d, e, f] = arguments;
        // SAFETY: libc's function, which has no frame: the child returns through its new stack.
        return unsafe {
            let call = core::mem::transmute::<*mut c_void, Syscall>(real::next_symbol(c"syscall"));
            make_child("clone", flags, |_| call(number, a, b, c, d, e, f))
        };
    }
    let copying = CloneFlags(flags.0 & !CLONE_VM);
    // On its parent's stack the child would overwrite these frames, so it gets a copy of them.
    match &mut words {
        _ if !flags.has(CLONE_VM) => {}
        Some(words) => {
            words[0] &= !(CLONE_VM as u64);
            (arguments[0], arguments[1]) = (words.as_ptr() as _, size_of_val(words) as _);
        }
        None => (number, arguments[0], arguments[1]) = (libc::SYS_clone, copying.0.into(), 0),
    }
    // SAFETY: by the contract.
    make_child("clone", copying, |_| unsafe { real::syscall(number, arguments) })
}

pub(crate) type Routine = Option<unsafe extern "C" fn(*mut c_void) -> c_int>;

/// Variadic in C. The arguments are passed in the same places as fixed ones.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn clone(
    routine: Routine,
    stack: *mut c_void,
    flags: c_int,
    argument: *mut c_void,
    parent_id: *mut pid_t,
    tls: *mut c_void,
    child_id: *mut pid_t,
) -> c_int {
    type Start = (Cloning, unsafe extern "C" fn(*mut c_void) -> c_int, *mut c_void);
    unsafe extern "C" fn start_copy(start: *mut c_void) -> c_int {
        // SAFETY: the child has a copy of the parent's stack, and so of the tuple below.
        unsafe {
            let (cloning, routine, argument) = *start.cast::<Start>();
            cloning.end_in_child();
            routine(argument)
        }
    }
    // SAFETY: the caller's own arguments, or a routine that calls the caller's.
    let call = |routine, argument| unsafe {
        real::clone(routine, stack, flags, argument, parent_id, tls, child_id).into()
    };
    let is_copy = (flags & (CLONE_VM | libc::CLONE_SETTLS)) == 0;
    make_child("clone", CloneFlags(flags), |cloning| match routine.filter(|_| is_copy) {
        Some(routine) => {
            let mut start: Start = (cloning, routine, argument);
            call(Some(start_copy), (&raw mut start).cast())
        }
        None => call(routine, argument),
    }) as c_int
}

aliases! {
    __clone = clone(routine: Routine, stack: *mut c_void, flags: c_int, argument: *mut c_void,
        parent_id: *mut pid_t, tls: *mut c_void, child_id: *mut pid_t) -> c_int;
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
#[allow(non_snake_case, reason = "libc's name")]
pub(super) unsafe extern "C" fn _Fork() -> pid_t {
    // SAFETY: takes no arguments.
    make_child("_Fork", CloneFlags(SIGCHLD), |_| unsafe { real::_Fork() }.into()) as pid_t
}

/// The child overwrites the stack below the caller's frame. So the return address and the
/// [`Cloning`] stay in registers during the system call.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
#[unsafe(naked)]
pub(super) unsafe extern "C" fn vfork() -> pid_t {
    #[cfg(target_arch = "x86_64")]
    core::arch::naked_asm!(
        "push rax; call {before}; pop rcx",
        "mov rsi, rax; pop rdx",
        "mov eax, {number}; syscall",
        "push rdx; mov rdi, rax",
        "jmp {after}",
        number = const libc::SYS_vfork,
        before = sym before_vfork,
        after = sym after_vfork,
    );
    #[cfg(target_arch = "aarch64")]
    core::arch::naked_asm!(
        "stp x29, x30, [sp, #-16]!; bl {before}; ldp x29, x30, [sp], #16",
        "mov x9, x0",
        "mov x0, #{flags}; mov x1, #0; mov x8, #{number}; svc 0",
        "mov x1, x9",
        "b {after}",
        flags = const SIGCHLD | CLONE_VM | CLONE_VFORK,
        number = const libc::SYS_clone,
        before = sym before_vfork,
        after = sym after_vfork,
    );
}

extern "C" fn before_vfork() -> Cloning {
    // It cannot fail with these flags.
    let _ = prepare("vfork", CloneFlags(CLONE_VM | CLONE_VFORK));
    Cloning::begin()
}

/// Runs in the child, and later in the parent.
extern "C" fn after_vfork(result: c_long, cloning: Cloning) -> pid_t {
    if result != 0 {
        // SAFETY: the child has left the parent's memory, or has not started.
        unsafe { cloning.end() };
    }
    if result < 0 {
        real::set_errno(-result as c_int);
    }
    result.max(-1) as pid_t
}
