//! Captures and symbolizes the backtraces of fibers.
//!
//! A fiber notes its registers before it suspends; a signal reads those of a running fiber
//! (`probe.rs`). From there `unwind.rs` finds each caller, up to `squall_fiber_root`.
//!
//! Reads stay within one stack, and stacks are never unmapped. So a walk is safe even if the fiber
//! resumes meanwhile, which [`UnwindInfo::capture`] detects.

use crate::arch;
use crate::unwind::{Step, UnwindRegisters, Unwinder};
use core::fmt;
use core::ops::Range;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};
use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// The registers of a suspended fiber, for backtraces and debuggers.
///
/// `runs` is the version of a sequence lock: it changes before the fiber's stack can change.
#[derive(Debug, Default)]
pub(crate) struct UnwindInfo {
    /// 0 while the fiber runs, and before and after its life.
    pub(crate) sp: AtomicUsize,
    pub(crate) pc: AtomicUsize,
    pub(crate) fp: AtomicUsize,
    /// How often the fiber was resumed.
    pub(crate) runs: AtomicU64,
    /// The highest address of its stack, exclusive; 0 before the start.
    pub(crate) stack_top: AtomicUsize,
    /// When its last wait began, on its worker's coarse clock.
    pub(crate) since_ms: AtomicU64,
}

impl UnwindInfo {
    pub(crate) fn prepared(&self, stack_top: usize) {
        self.stack_top.store(stack_top, Ordering::Relaxed);
    }

    /// Called by the worker right before it resumes the fiber.
    #[inline(always)]
    pub(crate) fn resumed(&self) {
        self.sp.store(0, Ordering::Relaxed);
        // Release: a reader that sees the new count must not see the old stack pointer.
        self.runs.store(self.runs.load(Ordering::Relaxed) + 1, Ordering::Release);
        // Orders the new count before the fiber's writes to its stack.
        fence(Ordering::Release);
    }

    /// Notes the calling frame. Called by the fiber right before it suspends.
    #[inline(always)]
    pub(crate) fn suspends(&self) {
        let registers = arch::own_registers();
        self.pc.store(registers.pc, Ordering::Relaxed);
        self.fp.store(registers.fp, Ordering::Relaxed);
        // Release: a reader that sees the stack pointer also sees the frames above it.
        self.sp.store(registers.sp, Ordering::Release);
    }

    #[inline(always)]
    pub(crate) fn waits(&self, now_ms: u64) {
        self.since_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(crate) fn has_started(&self) -> bool {
        self.runs.load(Ordering::Relaxed) != 0
    }

    pub(crate) fn runs(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.sp.load(Ordering::Relaxed) != 0
    }

    pub(crate) fn since_ms(&self) -> u64 {
        self.since_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn stack_top(&self) -> usize {
        self.stack_top.load(Ordering::Relaxed)
    }

    /// Bytes of stack in use as of the last switch; 0 while it runs.
    pub(crate) fn stack_depth(&self) -> usize {
        match self.sp.load(Ordering::Relaxed) {
            0 => 0,
            sp => self.stack_top().saturating_sub(sp),
        }
    }

    /// Walks the stack, not below `stack_low`. Returns `None` if the fiber runs or ran meanwhile.
    pub(crate) fn capture(&self, stack_low: usize) -> Option<Chain> {
        let runs = self.runs.load(Ordering::Acquire);
        let sp = self.sp.load(Ordering::Acquire);
        let stack = stack_low..self.stack_top();
        if stack_low == 0 || !stack.contains(&sp) {
            return None;
        }
        let (pc, fp) = (self.pc.load(Ordering::Relaxed), self.fp.load(Ordering::Relaxed));
        let mut chain = Chain::new();
        // SAFETY: stacks stay mapped.
        unsafe { chain.walk(UnwindRegisters { pc, sp, fp, link: 0 }, false, stack) };
        fence(Ordering::Acquire);
        (self.runs.load(Ordering::Relaxed) == runs).then_some(chain)
    }
}

/// A chain keeps both ends, so that an endless recursion still shows where it began.
const INNERMOST: usize = 192;
const OUTERMOST: usize = 64;

/// Return addresses, innermost first. It never allocates, because signal handlers fill it.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    innermost: [usize; INNERMOST],
    /// Ring buffer.
    outermost: [usize; OUTERMOST],
    count: usize,
    /// The walk reached the fiber's root.
    complete: bool,
}

impl Chain {
    pub(crate) const fn new() -> Self {
        Self { innermost: [0; INNERMOST], outermost: [0; OUTERMOST], count: 0, complete: false }
    }

    pub(crate) fn clear(&mut self) {
        (self.count, self.complete) = (0, false);
    }

    pub(crate) fn push(&mut self, address: usize) {
        match self.innermost.get_mut(self.count) {
            Some(place) => *place = address,
            None => self.outermost[(self.count - INNERMOST) % OUTERMOST] = address,
        }
        self.count += 1;
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn innermost(&self, limit: usize) -> impl Iterator<Item = usize> + '_ {
        self.innermost[..self.count.min(INNERMOST).min(limit)].iter().copied()
    }

    /// Returns up to `limit` outermost calls that are not among the `inner` innermost ones.
    pub(crate) fn outermost(&self, inner: usize, limit: usize) -> impl Iterator<Item = usize> + '_ {
        let first = self.count.saturating_sub(limit).max(inner.min(self.count));
        let kept = if self.count > INNERMOST + OUTERMOST { self.count - OUTERMOST } else { 0 };
        (first..self.count).filter_map(move |index| match self.innermost.get(index) {
            Some(address) => Some(*address),
            None if index >= kept => Some(self.outermost[(index - INNERMOST) % OUTERMOST]),
            None => None,
        })
    }

    /// Adds `frame` and its callers. `is_interrupted`: a signal has stopped the code at `frame`.
    ///
    /// # Safety
    /// As for [`Unwinder::new`].
    pub(crate) unsafe fn walk(
        &mut self,
        mut frame: UnwindRegisters,
        mut is_interrupted: bool,
        stack: Range<usize>,
    ) {
        // SAFETY: by the contract.
        let mut unwinder = unsafe { Unwinder::new(stack) };
        self.complete = loop {
            self.push(frame.pc);
            match unwinder.step(frame, is_interrupted) {
                Step::Caller(caller) => (frame, is_interrupted) = (caller, false),
                Step::Root => break true,
                Step::Lost => break false,
            }
        };
    }
}

/// The calls on a fiber's stack, innermost first.
///
/// It holds only addresses. [`Backtrace::frames`] and `Display` resolve their names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Backtrace {
    innermost: Vec<usize>,
    outermost: Vec<usize>,
    omitted: usize,
    complete: bool,
    /// The innermost address is that of the interrupted instruction itself.
    interrupted: bool,
}

impl Backtrace {
    /// `interrupted`: the chain starts where a signal arrived, not at a call.
    pub(crate) fn new(chain: &Chain, interrupted: bool) -> Self {
        Self { interrupted, ..Self::shortened(chain, INNERMOST, OUTERMOST) }
    }

    /// Keeps only the ends of a chain that a signal handler has captured.
    pub(crate) fn shortened(chain: &Chain, innermost: usize, outermost: usize) -> Self {
        let innermost: Vec<usize> = chain.innermost(innermost).collect();
        let outermost: Vec<usize> = chain.outermost(innermost.len(), outermost).collect();
        let omitted = chain.count() - innermost.len() - outermost.len();
        Self { innermost, outermost, omitted, complete: chain.complete, interrupted: true }
    }

    /// Whether it reaches the spawned function.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Counts the calls, including those omitted from the middle of a very deep stack.
    pub fn depth(&self) -> usize {
        self.innermost.len() + self.omitted + self.outermost.len()
    }

    /// Returns the program counter, then the return addresses that were kept.
    pub fn addresses(&self) -> impl Iterator<Item = usize> + '_ {
        self.innermost.iter().chain(&self.outermost).copied()
    }

    /// Resolves the addresses with the debug information, if any. Inlined functions get frames too.
    ///
    /// # Blocking
    /// The first call blocks the thread while it reads the executable.
    pub fn frames(&self) -> Vec<Frame> {
        let mut names = Names::default();
        self.addresses()
            .enumerate()
            .flat_map(|(index, address)| names.of(self.call_site(index, address)).to_vec())
            .collect()
    }

    /// A return address lies at least one byte after its call.
    fn call_site(&self, index: usize, address: usize) -> usize {
        if index == 0 && self.interrupted { address } else { address.saturating_sub(1) }
    }

    /// Returns the address of each call. `None` marks omitted calls.
    pub(crate) fn call_sites(&self) -> impl Iterator<Item = Option<usize>> + '_ {
        self.addresses().enumerate().flat_map(|(index, address)| {
            let gap = (index == self.innermost.len() && self.omitted > 0).then_some(None);
            gap.into_iter().chain([Some(self.call_site(index, address))])
        })
    }

    /// Returns the frames without the runtime's at both ends. `None` marks omitted calls.
    pub(crate) fn own_lines(&self, names: &mut Names) -> Vec<Option<Frame>> {
        let mut lines: Vec<Option<Frame>> = Vec::new();
        for site in self.call_sites() {
            match site {
                Some(address) => lines.extend(names.of(address).iter().cloned().map(Some)),
                None => lines.push(None),
            }
        }
        let is = |line: &Option<Frame>, test: fn(&Frame) -> bool| line.as_ref().is_some_and(test);
        let is_ours = |line| is(line, |frame| frame.is_of_runtime() || frame.is_of_hooks());
        let is_foreign = |line| !is_ours(line) && is(line, |frame| !frame.is_of_std());
        // Of the frames that suspend the fiber, keep the one that the program called.
        let end = lines.iter().rposition(is_foreign).map_or(lines.len(), |last| last + 1);
        let is_inside = lines.first().is_some_and(is_ours);
        let caller = lines[..end].iter().position(is_foreign).filter(|_| is_inside).unwrap_or(0);
        let start = lines[..caller].iter().rposition(is_ours).unwrap_or(0);
        lines.drain(start..end).collect()
    }

    pub(crate) fn write(&self, out: &mut dyn fmt::Write, names: &mut Names) -> fmt::Result {
        for line in &self.own_lines(names) {
            match line {
                Some(frame) => writeln!(out, "    {frame}")?,
                None => writeln!(out, "    ... {} more calls ...", self.omitted)?,
            }
        }
        if !self.complete {
            writeln!(out, "    ... (the rest has no unwind tables)")?;
        }
        Ok(())
    }
}

impl fmt::Display for Backtrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, &mut Names::default())
    }
}

/// One function in a [`Backtrace`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Address of the current instruction.
    pub address: usize,
    /// Its name, if the program has symbols.
    pub function: Option<String>,
    /// The source file, if the program has debug information.
    pub file: Option<PathBuf>,
    /// The line in that file, from 1.
    pub line: Option<u32>,
}

impl Frame {
    /// Checks the source file too: release builds lack the full names of inlined functions.
    fn is_of_crate(&self, name: &str) -> bool {
        let own = Path::new(file!()).ancestors().nth(2).expect("this file is in a crate's src/");
        let folder = if name == "fiber" { own.to_owned() } else { own.with_file_name(name) };
        let sources = folder.join("src");
        let function = self.function.as_deref().unwrap_or_default().trim_start_matches('<');
        self.file.iter().flat_map(|file| file.ancestors()).any(|path| path.ends_with(&sources))
            || function.starts_with(&format!("squall_{name}::"))
    }

    fn is_of_runtime(&self) -> bool {
        self.is_of_crate("fiber")
            || self.function.as_deref().is_some_and(|name| name.starts_with("squall_fiber_root"))
    }

    fn is_of_hooks(&self) -> bool {
        let is_of_c = |name: &str| name.starts_with("squall_c::") || name == "fiberize_run_routine";
        ["hook", "hook/c", "iomanager"].into_iter().any(|name| self.is_of_crate(name))
            || self.function.as_deref().is_some_and(is_of_c)
    }

    fn is_of_std(&self) -> bool {
        let in_library = |file: &PathBuf| {
            file.starts_with("/rustc")
                || file.components().any(|part| part.as_os_str() == "library")
        };
        self.file.as_ref().is_some_and(in_library) || self.function.as_deref() == Some("__rust_try")
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.function {
            Some(function) => f.write_str(function)?,
            None => write!(f, "{:#x}", self.address)?,
        }
        if let (Some(file), Some(line)) = (&self.file, self.line) {
            write!(f, " ({}:{line})", file.display())?;
        }
        Ok(())
    }
}

/// Caches frames by address: resolving is slow, and most fibers wait in the same few places.
#[derive(Debug, Default)]
pub(crate) struct Names(HashMap<usize, Vec<Frame>>);

impl Names {
    /// Returns the function at an address, then those it was inlined into.
    pub(crate) fn of(&mut self, address: usize) -> &[Frame] {
        self.0.entry(address).or_insert_with(|| {
            let mut frames = Vec::new();
            // `resolve` expects a return address.
            backtrace::resolve((address + 1) as *mut _, |symbol| {
                frames.push(Frame {
                    address,
                    function: symbol.name().map(|name| format!("{name:#}")),
                    file: symbol.filename().map(|path| path.to_owned()),
                    line: symbol.lineno(),
                });
            });
            if frames.is_empty() {
                frames.push(Frame { address, function: None, file: None, line: None });
            }
            frames
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_chain_keeps_both_ends() {
        let mut chain = Chain::new();
        (1..=1000).for_each(|address| chain.push(address));
        let inner: Vec<_> = chain.innermost(3).collect();
        assert_eq!(inner, [1, 2, 3]);
        let outer: Vec<_> = chain.outermost(3, 2).collect();
        assert_eq!(outer, [999, 1000]);
        let backtrace = Backtrace::new(&chain, false);
        assert_eq!(backtrace.depth(), 1000);
        assert_eq!(backtrace.omitted, 1000 - INNERMOST - OUTERMOST);
        assert_eq!(backtrace.addresses().last(), Some(1000));
    }

    #[test]
    fn a_short_chain_is_kept_whole() {
        for count in [0, 1, INNERMOST, INNERMOST + 1, INNERMOST + OUTERMOST] {
            let mut chain = Chain::new();
            (1..=count).for_each(|address| chain.push(address));
            let backtrace = Backtrace::new(&chain, false);
            assert_eq!(backtrace.omitted, 0);
            assert!(backtrace.addresses().eq(1..=count), "{count}");
        }
    }

    const WORD: usize = size_of::<usize>();

    #[test]
    fn nonsense_ends_the_walk() {
        // In a circle; downwards; out of bounds; not aligned.
        for next in [4usize, 0, 64, 1] {
            let mut words = Box::new([0usize; 64]);
            let base = words.as_ptr() as usize;
            words[4] = if next == 1 { base + 12 * WORD + 1 } else { base + next * WORD };
            words[5] = 7;
            std::hint::black_box(&words);
            let frame = UnwindRegisters { pc: 999, fp: base + 4 * WORD, sp: base, link: 0 };
            let mut chain = Chain::new();
            // SAFETY: the words are readable.
            unsafe { chain.walk(frame, false, base..base + 64 * WORD) };
            assert!(!chain.complete);
            assert_eq!(chain.innermost(9).collect::<Vec<_>>(), [999, 7]);
        }
    }
}
