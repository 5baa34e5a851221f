//! Steps from a frame to its caller, for `backtrace.rs`.
//!
//! gimli reads the unwind tables (`.eh_frame`), so a program needs no frame pointers. Code without
//! tables, such as a JIT's, is crossed by its frame pointer. Nothing here allocates or waits,
//! because signal handlers call it.

use crate::{arch, coroutine, sys};
use core::ffi::{c_int, c_void};
use core::ops::Range;
use gimli::{
    BaseAddresses, CfaRule, EhFrame, EhFrameHdr, NativeEndian, RegisterRule, UnwindSection,
};
use std::sync::{Mutex, MutexGuard, OnceLock};

const WORD: usize = size_of::<usize>();

/// The registers that locate a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct UnwindRegisters {
    pub(crate) pc: usize,
    pub(crate) sp: usize,
    pub(crate) fp: usize,
    /// The link register of interrupted aarch64 code, else 0.
    pub(crate) link: usize,
}

/// How to find the caller at one instruction. The CFA is the caller's stack pointer.
#[derive(Clone, Copy)]
struct Rule {
    is_root: bool,
    cfa_from_fp: bool,
    cfa_offset: isize,
    /// Offsets from the CFA; `None` if the value is still in its register.
    saved_pc: Option<isize>,
    saved_fp: Option<isize>,
}

const FRAME_POINTER_RULE: Rule = Rule {
    is_root: false,
    cfa_from_fp: true,
    cfa_offset: 16,
    saved_pc: Some(-8),
    saved_fp: Some(-16),
};

/// Rules by instruction. A lookup takes about 1 µs, and most fibers wait at the same few places.
type Cache = [Option<(usize, Rule)>; 509];
/// Only `try_lock` takes it, so it makes no futex call.
static CACHE: Mutex<Cache> = Mutex::new([None; 509]);

pub(crate) enum Step {
    Caller(UnwindRegisters),
    /// The frame is the outermost one of its fiber.
    Root,
    Lost,
}

pub(crate) struct Unwinder {
    stack: Range<usize>,
    cache: Option<MutexGuard<'static, Cache>>,
}

impl Unwinder {
    /// # Safety
    /// `stack` stays readable. If it changes during the walk, the frames are wrong but harmless.
    pub(crate) unsafe fn new(stack: Range<usize>) -> Self {
        Self { stack, cache: CACHE.try_lock().ok() }
    }

    /// Finds the caller. `is_interrupted`: the program counter is not a return address.
    pub(crate) fn step(&mut self, frame: UnwindRegisters, is_interrupted: bool) -> Step {
        let rule = self.rule(frame.pc.wrapping_sub(usize::from(!is_interrupted)));
        if rule.is_root {
            return Step::Root;
        }
        let sp =
            if rule.cfa_from_fp { frame.fp } else { frame.sp }.wrapping_add_signed(rule.cfa_offset);
        let restore = |saved: Option<isize>, live| match saved {
            Some(offset) => self.read(sp.wrapping_add_signed(offset)),
            None => Some(live),
        };
        match (restore(rule.saved_pc, frame.link), restore(rule.saved_fp, frame.fp)) {
            // Only an interrupted function can have an empty frame, so every walk ends.
            (Some(pc @ 1..), Some(fp)) if sp > frame.sp || is_interrupted => {
                Step::Caller(UnwindRegisters { pc: arch::strip_signature(pc), sp, fp, link: 0 })
            }
            _ => Step::Lost,
        }
    }

    fn read(&self, address: usize) -> Option<usize> {
        // SAFETY: aligned and in the stack. Volatile, because another thread may run there.
        let read = || unsafe { (address as *const usize).read_volatile() };
        (self.stack.contains(&address) && address.is_multiple_of(WORD)).then(read)
    }

    fn rule(&mut self, pc: usize) -> Rule {
        let look_up = || rule_from_tables(pc).unwrap_or(FRAME_POINTER_RULE);
        let Some(cache) = self.cache.as_deref_mut() else { return look_up() };
        match &mut cache[pc % cache.len()] {
            Some((cached, rule)) if *cached == pc => *rule,
            entry => entry.insert((pc, look_up())).1,
        }
    }
}

/// glibc's `struct dl_find_object`.
#[derive(Default)]
#[repr(C)]
struct Module {
    flags: u64,
    start: usize,
    end: usize,
    link_map: usize,
    eh_frame_header: usize,
    reserved: [u64; 7],
}

type FindObject = unsafe extern "C" fn(usize, *mut Module) -> c_int;
static FIND_OBJECT: OnceLock<FindObject> = OnceLock::new();

/// Looks up `_dl_find_object` (glibc 2.35), which a signal handler may call but not look up.
pub(crate) fn prepare() {
    if let Some(function) = sys::symbol(c"_dl_find_object") {
        // SAFETY: the signature is that of <dlfcn.h>.
        FIND_OBJECT
            .get_or_init(|| unsafe { core::mem::transmute::<*mut c_void, FindObject>(function) });
    }
}

/// Space for the callee-saved registers of both processors, without the heap.
struct OnStack;

impl gimli::UnwindContextStorage<usize> for OnStack {
    type Rules = [(gimli::Register, RegisterRule<usize>); 24];
    type Stack = [gimli::UnwindTableRow<usize, Self>; 3];
}

fn rule_from_tables(pc: usize) -> Option<Rule> {
    let mut module = Module::default();
    // SAFETY: accepts any address, and fills the struct.
    if unsafe { FIND_OBJECT.get()?(pc, &mut module) } != 0 || module.eh_frame_header == 0 {
        return None;
    }
    // The length of a section is not in memory. The tables say where their entries end.
    // SAFETY: both sections lie in the module, which stays loaded while a stack has its frames.
    let section = |start: usize| unsafe {
        core::slice::from_raw_parts(start as *const u8, module.end.saturating_sub(start))
    };
    let bases = BaseAddresses::default().set_eh_frame_hdr(module.eh_frame_header as u64);
    let header =
        EhFrameHdr::new(section(module.eh_frame_header), NativeEndian).parse(&bases, 8).ok()?;
    let start = header.eh_frame_ptr().direct().ok()?;
    let bases = bases.set_eh_frame(start);
    let mut tables = EhFrame::new(section(start as usize), NativeEndian);
    if cfg!(target_arch = "aarch64") {
        tables.set_vendor(gimli::Vendor::AArch64);
    }
    let function = header
        .table()?
        .fde_for_address(&tables, &bases, pc as u64, EhFrame::cie_from_offset)
        .ok()?;
    let mut context = gimli::UnwindContext::<usize, OnStack>::new_in();
    let row = function.unwind_info_for_address(&tables, &bases, &mut context, pc as u64).ok()?;
    let CfaRule::RegisterAndOffset { register: base @ (arch::DWARF_SP | arch::DWARF_FP), offset } =
        *row.cfa()
    else {
        return None;
    };
    let saved = |register| match row.register(register) {
        Some(RegisterRule::Offset(offset)) => Some(offset as isize),
        _ => None,
    };
    Some(Rule {
        is_root: function.initial_address() as usize == coroutine::root_address(),
        cfa_from_fp: base == arch::DWARF_FP,
        cfa_offset: offset as isize,
        saved_pc: saved(function.cie().return_address_register()),
        saved_fp: saved(arch::DWARF_FP),
    })
}
