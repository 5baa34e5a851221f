//! Creates threads, and decides which of them become fibers.

use core::ffi::c_int;
use core::sync::atomic::Ordering;
use core::{mem, ptr};

use libc::{pthread_attr_t, pthread_t};
use squall_fiber::lock::NoHandlers;

use super::{Call, Word, kernel_state, processes, signals, to_c11};
use crate::glibc::{self, Glibc, Module};
use crate::limits::STARTING_THREADS;
use crate::report::{self, Reason};
use crate::sys::{self, Signals};
use crate::thread::{self, NewThread, Thread};
use crate::{memory, moves, place, runtime, settings};

export! {
    pthread_create => create;
    thrd_create => create_c11;
}

// The positions of the arguments of `pthread_create`.
const ID: usize = 0;
const ATTRIBUTES: usize = 1;
const ROUTINE: usize = 2;
const ARGUMENT: usize = 3;

/// The runtime's largest stack.
const STACK_BYTES_MAX: usize = 1 << 30;

unsafe extern "C" {
    fn pthread_attr_getdetachstate(attributes: *const pthread_attr_t, state: *mut c_int) -> c_int;
    fn pthread_attr_getsigmask_np(from: *const pthread_attr_t, mask: *mut libc::sigset_t) -> c_int;
    fn pthread_getattr_default_np(attributes: *mut pthread_attr_t) -> c_int;
}

fn create(call: Call) -> Word {
    let routine = call.words[ROUTINE] as usize;
    if glibc::is_own_code(routine) {
        return create_for_runtime(call);
    }
    moves::follow_pin();
    let errno = sys::errno();
    let mask = signals::mask_of_caller();
    memory::restock();
    let spawned = place::without_handlers(|| {
        check_origin(routine)?;
        let new = describe(call, mask)?;
        // SAFETY: the caller passes space for the id.
        let publish = |id| unsafe { call.pointer::<pthread_t>(ID).write(id) };
        let runtime = runtime::get_or_start()?;
        crate::rest::with_workers(|| Thread::spawn(runtime, &new, publish))
    });
    sys::set_errno(errno);
    match spawned {
        Ok(Some(())) => 0,
        Ok(None) => libc::EAGAIN.into(),
        Err(reason) => create_plain(call, reason),
    }
}

fn create_c11(call: Call) -> Word {
    const DEFAULT_ATTRIBUTES: Word = 0;
    let [_id, routine, argument, ..] = call.words;
    let call = call.to(&pthread_create::SYMBOL).with(ATTRIBUTES, DEFAULT_ATTRIBUTES);
    to_c11(create(call.with(ROUTINE, routine).with(ARGUMENT, argument)))
}

fn create_plain(call: Call, reason: Reason) -> Word {
    report::note(call.words[ROUTINE] as usize, &thread::name_of_caller(), reason);
    kernel_state::note_plain_thread(reason);
    match Glibc::get() {
        Some(glibc) => glibc.with_default_scheduling(|| processes::start(call)),
        None => processes::start(call),
    }
}

/// Fails if the file of the routine, or the state of the caller, needs a plain thread.
fn check_origin(routine: usize) -> Result<(), Reason> {
    if let Some(module) = Module::at(routine) {
        let has_malloc = module.contains(libc::malloc as _);
        let is_glibc = module.contains(libc::gnu_get_libc_version as _);
        if has_malloc && !is_glibc && !module.is_program() {
            return Err(Reason::Allocator);
        }
        if settings::get().keep_threads.iter().any(|name| module.file_name().contains(name)) {
            return Err(Reason::Requested);
        }
    }
    if kernel_state::may_differ_from_workers() { Err(Reason::Inherits) } else { Ok(()) }
}

/// Reads the attributes, unless they need a plain thread.
fn describe(call: Call, inherited_mask: Signals) -> Result<NewThread, Reason> {
    let attributes = call.pointer::<pthread_attr_t>(ATTRIBUTES);
    // SAFETY: the attributes are valid, and each call fills plain data for which zeroes are valid.
    unsafe {
        if attributes.is_null() {
            let mut default = mem::zeroed();
            pthread_getattr_default_np(&mut default);
            let new = describe(call.with(ATTRIBUTES, &raw const default as Word), inherited_mask);
            libc::pthread_attr_destroy(&mut default);
            return new;
        }
        let has_own_stack = has_own_stack(attributes);
        let mut stack_bytes = 0;
        libc::pthread_attr_getstacksize(attributes, &mut stack_bytes);
        if has_own_stack || stack_bytes > STACK_BYTES_MAX {
            return Err(Reason::OwnStack);
        }
        let mut guard_bytes = 0;
        libc::pthread_attr_getguardsize(attributes, &mut guard_bytes);
        if guard_bytes > sys::page_bytes() {
            return Err(Reason::Guard);
        }
        if has_own_scheduling(attributes) {
            return Err(Reason::Scheduling);
        }
        let mut detach_state = 0;
        pthread_attr_getdetachstate(attributes, &mut detach_state);
        Ok(NewThread {
            routine: call.words[ROUTINE] as usize,
            argument: call.words[ARGUMENT] as usize,
            stack_bytes,
            guard_bytes,
            is_detached: detach_state == libc::PTHREAD_CREATE_DETACHED,
            mask: own_mask(attributes).unwrap_or(inherited_mask),
        })
    }
}

/// # Safety
/// The attributes are valid.
unsafe fn has_own_stack(attributes: *const pthread_attr_t) -> bool {
    let mut start = ptr::null_mut();
    let mut bytes = 0;
    // SAFETY: by the contract.
    unsafe { libc::pthread_attr_getstack(attributes, &mut start, &mut bytes) };
    // glibc stores the stack's end, which is null unless the program has set it.
    !start.is_null() && (start as usize).wrapping_add(bytes) != 0
}

/// # Safety
/// The attributes are valid.
unsafe fn has_own_scheduling(attributes: *const pthread_attr_t) -> bool {
    // SAFETY: by the contract. Zeroes are a valid set of CPUs.
    unsafe {
        let mut inheritance = 0;
        let mut cpus = mem::zeroed();
        libc::pthread_attr_getinheritsched(attributes, &mut inheritance);
        // Without an affinity, glibc fills the whole set.
        libc::pthread_attr_getaffinity_np(attributes, size_of::<libc::cpu_set_t>(), &mut cpus);
        inheritance == libc::PTHREAD_EXPLICIT_SCHED || libc::CPU_COUNT(&cpus) != libc::CPU_SETSIZE
    }
}

/// # Safety
/// The attributes are valid.
unsafe fn own_mask(attributes: *const pthread_attr_t) -> Option<Signals> {
    // SAFETY: by the contract. The C library's signal set begins with the kernel's.
    unsafe {
        let mut mask = mem::zeroed();
        let has_mask = pthread_attr_getsigmask_np(attributes, &mut mask) == 0;
        has_mask.then(|| signals::blockable(*(&raw const mask).cast()))
    }
}

/// What a thread of the runtime is to run.
struct Start {
    routine: Word,
    argument: Word,
}

/// Starts a thread that does not keep the process alive after the program's last one has ended.
fn create_for_runtime(call: Call) -> Word {
    let start = Start { routine: call.words[ROUTINE], argument: call.words[ARGUMENT] };
    let start = Box::into_raw(Box::new(start));
    let routine = run_uncounted as *const () as Word;
    STARTING_THREADS.fetch_add(1, Ordering::SeqCst);
    let error = call.with(ROUTINE, routine).with(ARGUMENT, start as Word).libc();
    if error as c_int != 0 {
        STARTING_THREADS.fetch_sub(1, Ordering::SeqCst);
        // SAFETY: no thread has got it.
        drop(unsafe { Box::from_raw(start) });
    }
    error
}

/// Leaves glibc's count of threads while the routine runs.
///
/// # Safety
/// `start` is the box from [`create_for_runtime`].
unsafe extern "C" fn run_uncounted(start: *mut Start) -> Word {
    type Routine = unsafe extern "C" fn(Word) -> Word;
    // Each thread of the runtime blocks signals, and so does a carrier without a fiber.
    NoHandlers::exempt_thread();
    // SAFETY: by the contract, the box has a routine and its argument.
    unsafe {
        let Start { routine, argument } = *Box::from_raw(start);
        let threads = Glibc::get().expect("it has found the routine's module").threads;
        if threads.fetch_sub(1, Ordering::SeqCst) == 1 {
            // The program's last thread has ended meanwhile, and has counted this one.
            libc::exit(0);
        }
        STARTING_THREADS.fetch_sub(1, Ordering::SeqCst);
        let result = mem::transmute::<Word, Routine>(routine)(argument);
        if threads.fetch_add(1, Ordering::SeqCst) == 0 {
            // The process is exiting, and glibc would start that again.
            sys::kernel!(SYS_exit);
        }
        result
    }
}
