//! Lets a world see the instructions of its programs that pass no hook.
//!
//! A free `std::sync::Mutex` is locked by one atomic instruction, inlined into the caller. So
//! [`install`] replaces each such instruction of the executable by one that traps. The signal's
//! handler calls the fiber's world, which may run other fibers, and then continues at a copy of the
//! instruction. The same mechanism serves spin loops and inline system calls. Programs that do not
//! simulate pay nothing.
//!
//! The runtime's own atomic instructions must not switch. A debug build shares them with the
//! program, in `core::sync::atomic`, so the callers decide: see `functions.rs`.

#[cfg(any(target_arch = "aarch64", test))]
mod aarch64;
mod functions;
mod system_calls;
#[cfg(any(target_arch = "x86_64", test))]
mod x86_64;

#[cfg(target_arch = "aarch64")]
use aarch64 as arch;
#[cfg(target_arch = "x86_64")]
use x86_64 as arch;

use core::cell::{Cell, UnsafeCell};
use core::ffi::{c_int, c_void};
use core::ops::Range;
use functions::{Functions, Owner};
use squall_fiber::Current;
use squall_hook::{World, in_world_or};
use std::io;
use std::sync::OnceLock;

/// What an instruction does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// It reads and changes memory in one step.
    Atomic,
    /// It is the hint in a spin loop.
    Spin,
    SystemCall,
}

/// The instruction that replaces a site's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trap {
    /// The faster one in a virtual machine, whose hypervisor handles illegal instructions.
    Breakpoint,
    /// A debugger can pass this one on to the program.
    Illegal,
}

const SIGNALS: [c_int; 2] = [libc::SIGTRAP, libc::SIGILL];

/// An instruction that traps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Site {
    address: usize,
    bytes: usize,
    effect: Effect,
    /// Where it has a 32-bit distance from its own end to its operand.
    relative_at: Option<usize>,
}

struct Traps {
    functions: Functions,
    /// Sorted. Each has the slot with its index.
    sites: Vec<Site>,
    addresses: Vec<usize>,
    slots: usize,
}

static TRAPS: OnceLock<Traps> = OnceLock::new();

thread_local! {
    /// The fiber is in the handler, whose own atomic instructions trap too.
    static IS_HANDLING: Cell<bool> = const { Cell::new(false) };
    static IS_WALKING: Cell<bool> = const { Cell::new(false) };
}

/// Whether the handler is finding out whose instruction has trapped. The fiber must not switch
/// then, though the unwinder calls hooks.
pub fn is_walking() -> bool {
    IS_WALKING.get()
}

/// A slot has the copy of an instruction and a jump to its successor.
const SLOT_BYTES: usize = 32;
const SITES_MAX: usize = 1 << 18;
const PAGE_BYTES_MAX: usize = 64 << 10;

/// Part of the executable, so that a jump reaches the slots. Only used pages take memory.
struct Slots(UnsafeCell<[u8; SITES_MAX * SLOT_BYTES + 2 * PAGE_BYTES_MAX]>);

// SAFETY: only the first call of `install` writes it, before any thread runs its code.
unsafe impl Sync for Slots {}

static SLOTS: Slots = Slots(UnsafeCell::new([0; SITES_MAX * SLOT_BYTES + 2 * PAGE_BYTES_MAX]));

/// Makes the instructions trap, in this process and its children. Other threads must be idle.
///
/// # Errors
/// If the executable has no symbols, or its code cannot be changed.
pub fn install(trap: Trap) -> io::Result<()> {
    SIGNALS.into_iter().for_each(squall_fiber::sys::never_block);
    let functions = Functions::of_executable()?;
    let mut sites = Vec::new();
    for code in functions.patchable() {
        // SAFETY: the range is a function of the executable, which is readable.
        let bytes = unsafe { core::slice::from_raw_parts(code.start as *const u8, code.len()) };
        sites.extend(arch::find_sites(code.start, bytes).unwrap_or_default());
    }
    let (Some(first), Some(last), ..=SITES_MAX) = (sites.first(), sites.last(), sites.len()) else {
        return Err(io::Error::other(format!(
            "the executable has {} atomic instructions",
            sites.len()
        )));
    };
    let text = first.address..last.address + last.bytes;
    let slots = (SLOTS.0.get() as usize).next_multiple_of(PAGE_BYTES_MAX);
    let addresses = sites.iter().map(|site| site.address).collect();
    if TRAPS.set(Traps { functions, sites, addresses, slots }).is_err() {
        return Ok(());
    }
    let sites = TRAPS.get().map_or(&[][..], |traps| &traps.sites);
    let copies = sites.iter().enumerate().map(|(index, site)| {
        // SAFETY: as above.
        let code = unsafe { core::slice::from_raw_parts(site.address as *const u8, site.bytes) };
        let slot = slots + index * SLOT_BYTES;
        Some((slot, arch::relocate(site, code, slot)?))
    });
    let copies: Option<Vec<_>> = copies.collect();
    let copies =
        copies.ok_or_else(|| io::Error::other("the executable is too large for a jump"))?;
    // SAFETY: no code is in the slots yet. A site is a whole instruction and at least as long as
    // the trap, and the handler continues with its copy.
    unsafe {
        rewrite(slots..slots + sites.len() * SLOT_BYTES, copies)?;
        SIGNALS.into_iter().for_each(|signal| set_handler(signal, on_trap as *const () as usize));
        rewrite(text, sites.iter().map(|site| (site.address, arch::encode(trap))))
    }
}

/// Writes instructions at their addresses.
///
/// # Safety
/// They lie in `range`, whose pages hold only code. The program behaves as before.
unsafe fn rewrite(
    range: Range<usize>,
    changes: impl IntoIterator<Item = (usize, impl AsRef<[u8]>)>,
) -> io::Result<()> {
    // SAFETY: only reads.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let start = range.start / page_bytes * page_bytes;
    // SAFETY: the pages stay executable: this function may be in them.
    let protect = |access| match unsafe {
        libc::mprotect(start as _, range.end - start, libc::PROT_READ | libc::PROT_EXEC | access)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    protect(libc::PROT_WRITE)?;
    for (address, code) in changes {
        let code = code.as_ref();
        // SAFETY: by the contract.
        unsafe { (address as *mut u8).copy_from_nonoverlapping(code.as_ptr(), code.len()) };
    }
    #[cfg(target_arch = "aarch64")]
    aarch64::flush(range.clone());
    protect(0)
}

/// Passes the hook for `sigaction`, which would forbid the fiber to suspend in the handler.
///
/// # Safety
/// `handler` is [`on_trap`] or SIG_DFL.
unsafe fn set_handler(signal: c_int, handler: usize) {
    type Action = libc::sigaction;
    // SAFETY: a sigaction of zeroes is valid. The handler runs on the fiber's stack and blocks no
    // signal, so other fibers can run and trap meanwhile.
    unsafe {
        let flags = libc::SA_SIGINFO | libc::SA_NODEFER;
        let action = Action { sa_sigaction: handler, sa_flags: flags, ..core::mem::zeroed() };
        let (new, old) = (&raw const action, core::ptr::null_mut());
        call_libc!(sigaction(signal: c_int, new: *const Action, old: *mut Action) -> c_int);
    }
}

unsafe extern "C" fn on_trap(
    signal: c_int,
    _: *mut libc::siginfo_t,
    context: *mut libc::ucontext_t,
) {
    // SAFETY: the kernel passes the registers of the interrupted code.
    let mut registers = arch::Registers(unsafe { &mut (*context).uc_mcontext });
    let address = registers.address_of_trap(signal);
    let found = TRAPS.get().and_then(|traps| Some((traps, last_up_to(&traps.addresses, address)?)));
    let Some((traps, index)) = found.filter(|(traps, index)| traps.addresses[*index] == address)
    else {
        // SAFETY: the trap is the program's own, and ends the process.
        return unsafe {
            set_handler(signal, libc::SIG_DFL);
            libc::raise(signal);
        };
    };
    // The unwinder starts from this register.
    registers.jump(address);
    let site = &traps.sites[index];
    let handle =
        |current: Current<'_>, world: &dyn World| traps.handle(current, world, site, &registers);
    match if IS_HANDLING.get() { None } else { in_world_or(handle, || None) } {
        Some(result) => {
            registers.set_result(result);
            registers.jump(address + site.bytes);
        }
        None => registers.jump(traps.slots + index * SLOT_BYTES),
    }
}

impl Traps {
    /// Returns the result of a system call that the world has made. Else the instruction must run.
    fn handle(
        &self,
        current: Current<'_>,
        world: &dyn World,
        site: &Site,
        registers: &arch::Registers<'_>,
    ) -> Option<i64> {
        let errno = crate::errno();
        let mut result = None;
        // With shared thread-locals, other fibers would see the flag.
        IS_HANDLING.set(current.has_private_tls());
        match site.effect {
            Effect::SystemCall => {
                let (number, arguments) = registers.system_call();
                // SAFETY: the program was about to make this call.
                result = unsafe { system_calls::make(current, world, number, arguments) };
            }
            Effect::Atomic if current.is_preemptible() && self.is_of_program(site) => {
                world.preempt(current);
            }
            Effect::Spin if current.has_private_tls() && self.is_of_program(site) => {
                world.spin(current);
            }
            Effect::Atomic | Effect::Spin => {}
        }
        IS_HANDLING.set(false);
        crate::set_errno(errno);
        result
    }

    /// Whether the innermost frame that is not a library's is the program's.
    fn is_of_program(&self, site: &Site) -> bool {
        let mut owner = self.functions.owner(site.address);
        if owner == Owner::Library {
            let mut is_past_handler = false;
            walk_stack(&mut |address| {
                if is_past_handler {
                    // A return address may be the first of the next function.
                    owner = self.functions.owner(address.wrapping_sub(1));
                }
                is_past_handler |= address == site.address;
                owner == Owner::Library
            });
        }
        owner == Owner::Program
    }
}

/// Visits the address of each frame, innermost first, while `visit` returns true.
fn walk_stack(mut visit: &mut dyn FnMut(usize) -> bool) {
    type Step = unsafe extern "C" fn(*mut c_void, *mut c_void) -> c_int;
    unsafe extern "C" {
        fn _Unwind_Backtrace(step: Step, visit: *mut c_void) -> c_int;
        fn _Unwind_GetIP(frame: *mut c_void) -> usize;
    }
    unsafe extern "C" fn step(frame: *mut c_void, visit: *mut c_void) -> c_int {
        // SAFETY: the unwinder passes its frame and the closure below. A result of 0 continues.
        unsafe { (!(*visit.cast::<&mut dyn FnMut(usize) -> bool>())(_Unwind_GetIP(frame))).into() }
    }
    IS_WALKING.set(true);
    // SAFETY: the closure outlives the call.
    unsafe { _Unwind_Backtrace(step, (&raw mut visit).cast()) };
    IS_WALKING.set(false);
}

/// Finds the last of the sorted values that is at most `limit`. In a debug build the slice's own
/// search would take a fifth of a trap's time.
fn last_up_to(values: &[usize], limit: usize) -> Option<usize> {
    let (mut low, mut high) = (0, values.len());
    while low < high {
        let middle = (low + high) / 2;
        if values[middle] <= limit { low = middle + 1 } else { high = middle }
    }
    low.checked_sub(1)
}
