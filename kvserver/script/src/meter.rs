//! Counts the steps and the memory of a run, and decides when the collector runs.
//!
//! A script can observe a collection: through weak tables, and through the order of keys that it
//! deletes and inserts again. So a warm interpreter never collects during a run, and its result
//! counts only if its whole heap stays below [`warm_bytes_max`]. A fresh interpreter first collects
//! at twice that size. A run therefore sees no collection on any replica, or the same ones on all.

use mlua::{Error, Lua, Result};
use squall_resp::{Frame, error};

use crate::Limits;
use crate::dialect::Dialect;

/// Lua instructions between two calls of the hook.
pub(crate) const HOOK_STEPS: u32 = 1000;
/// Bytes that are copied or compared in the time of a step.
pub(crate) const STEP_BYTES: usize = 8;
/// Between 0.3 ms and about 1 ms.
const YIELD_STEPS: u64 = 100_000;
/// A run continues this far beyond its limit, and fails afterwards. Otherwise the steps that report
/// a full warm heap could look like the end of the steps, which is final.
const OVERDRAFT_STEPS: u64 = 20_000;
/// Keeps sums of sizes from overflowing, whatever the setting.
const MEMORY_BYTES_MAX: u64 = 1 << 40;
/// With more memory a table can reach Lua's limit on its size, which only protected calls report.
const LIFTABLE_BYTES_MAX: usize = 2 << 30;
const WARM_BYTES_MAX: u64 = 32 << 20;

/// Returns how far the heap of a warm interpreter may grow above its baseline.
pub(crate) fn warm_bytes_max(limits: Limits) -> usize {
    (limits.memory_bytes_max / 8).min(WARM_BYTES_MAX) as usize
}

/// The kind of interpreter that a run has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// It serves many runs, so its heap differs between replicas.
    Warm,
    /// It serves only this run.
    #[default]
    Fresh,
}

/// The result of work under a [`Meter`].
pub(crate) type Metered<T> = std::result::Result<T, Stop>;

/// Why a run ended early. Scripts cannot catch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Steps,
    Memory,
    /// Also stands for any other failure of mlua.
    Stack,
    /// The run needs [`Dialect::ObjectKeys`](crate::dialect::Dialect::ObjectKeys).
    ObjectKey,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::of(&error)
    }
}

impl Stop {
    /// Classifies a failure of mlua itself.
    pub fn of(error: &Error) -> Stop {
        match error {
            Error::MemoryError(_) => Stop::Memory,
            Error::CallbackError { cause, .. } => Stop::of(cause),
            _ => Stop::Stack,
        }
    }

    pub fn reply(self, limits: Limits) -> Frame {
        let limit = match self {
            Stop::Steps => format!("script-steps-max ({} steps)", limits.steps_max),
            Stop::Memory => format!("script-memory-max ({} bytes)", limits.memory_bytes_max),
            Stop::Stack | Stop::ObjectKey => "the Lua stack limit".into(),
        };
        error!("ERR Script exceeded {limit} and was stopped: nothing was written")
    }
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The first reason to stop. Once it is set, every charge fails.
    stop: Option<Stop>,
    mode: Mode,
    steps: u64,
    steps_max: u64,
    /// The value of `steps` at which the run next yields its worker.
    next_yield: u64,
    /// The limit for the heap above its baseline, and for each buffer outside the heap.
    pub bytes_max: usize,
    /// The heap size that does not count.
    baseline_bytes: usize,
    /// This far above the baseline, a warm run stops and a fresh one collects. It never decreases.
    threshold_bytes: usize,
    /// The allocator's limit, if [`Meter::lift`] may suspend it.
    liftable_bytes: Option<usize>,
}

impl Meter {
    /// Sets the allocator's limit, which [`Meter::finish`] lifts.
    pub fn start(
        lua: &Lua,
        limits: Limits,
        baseline_bytes: usize,
        mode: Mode,
        dialect: Dialect,
    ) -> Result<Self> {
        let bytes_max = limits.memory_bytes_max.min(MEMORY_BYTES_MAX) as usize;
        let warm_bytes_max = warm_bytes_max(limits);
        let threshold_bytes = match mode {
            Mode::Warm => warm_bytes_max,
            Mode::Fresh => 2 * warm_bytes_max,
        };
        let allocator_bytes_max = match mode {
            // Lua reports a stack that cannot double as an ordinary error. With the factor 4, a
            // warm run is above its threshold by then.
            Mode::Warm => 4 * warm_bytes_max,
            Mode::Fresh => bytes_max,
        };
        let limit_bytes = baseline_bytes + allocator_bytes_max;
        lua.set_memory_limit(limit_bytes)?;
        let is_liftable = dialect.has_shortcuts() && bytes_max <= LIFTABLE_BYTES_MAX;
        Ok(Self {
            stop: None,
            mode,
            steps: 0,
            steps_max: limits.steps_max,
            next_yield: YIELD_STEPS,
            bytes_max,
            baseline_bytes,
            threshold_bytes,
            liftable_bytes: is_liftable.then_some(limit_bytes),
        })
    }

    /// Suspends the allocator's limit while Rust code runs; the meter then checks the heap at each
    /// yield. Under a limit, mlua makes a protected call and two closures for each allocation.
    pub fn lift(&self, lua: &Lua) -> Result<()> {
        if self.liftable_bytes.is_some() {
            lua.set_memory_limit(0)?;
        }
        Ok(())
    }

    /// Ends [`Meter::lift`]. It must precede all Lua code.
    pub fn impose(&mut self, lua: &Lua) -> Result<()> {
        if let Some(limit_bytes) = self.liftable_bytes {
            lua.set_memory_limit(limit_bytes)?;
        }
        self.check_limit(lua)
    }

    fn check_limit(&mut self, lua: &Lua) -> Result<()> {
        match self.liftable_bytes {
            Some(limit_bytes) if lua.used_memory() > limit_bytes => Err(self.stop(Stop::Memory)),
            _ => Ok(()),
        }
    }

    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns the time that the steps so far stand for.
    pub fn seconds(&self) -> f64 {
        const STEPS_PER_SECOND: f64 = 250e6;
        self.steps as f64 / STEPS_PER_SECOND
    }

    /// Records a reason to stop, and returns the first one.
    pub fn record(&mut self, stop: Stop) -> Stop {
        // A final stop within the overdraft counts as the end of the steps, which came first.
        let is_final = self.mode == Mode::Fresh && stop != Stop::ObjectKey;
        let reason = if is_final && self.steps > self.steps_max { Stop::Steps } else { stop };
        *self.stop.get_or_insert(reason)
    }

    /// Records the reason, and returns an error that unwinds the script.
    #[cold]
    pub fn stop(&mut self, stop: Stop) -> Error {
        self.record(stop);
        Error::runtime("stopped")
    }

    /// Counts `steps`, and yields when that is due. Fails if the run must stop, for any reason.
    #[inline]
    pub fn charge(&mut self, lua: &Lua, steps: u64) -> Result<()> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max.saturating_add(OVERDRAFT_STEPS) || self.stop.is_some() {
            return Err(self.stop(Stop::Steps));
        }
        if self.steps >= self.next_yield {
            self.next_yield = self.steps.saturating_add(YIELD_STEPS);
            self.check_limit(lua)?;
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Checks the limits a last time, and lifts the one on memory.
    pub fn finish(&mut self, lua: &Lua) -> Result<()> {
        self.check_limit(lua)?;
        self.check_heap(lua)?;
        // Fails exactly if the run has used any of its overdraft.
        self.charge(lua, OVERDRAFT_STEPS)?;
        lua.set_memory_limit(0)?;
        Ok(())
    }

    /// Above the threshold, stops a warm run and collects in a fresh one.
    pub fn check_heap(&mut self, lua: &Lua) -> Result<()> {
        let used_bytes = lua.used_memory().saturating_sub(self.baseline_bytes);
        if used_bytes <= self.threshold_bytes {
            return Ok(());
        }
        if self.mode == Mode::Warm {
            return Err(self.stop(Stop::Memory));
        }
        self.charge(lua, (used_bytes / STEP_BYTES) as u64)?;
        let heap_bytes = collect(lua).map_err(|error| self.stop(Stop::of(&error)))?;
        let live_bytes = heap_bytes.saturating_sub(self.baseline_bytes);
        // The next collection is due when the heap has doubled, or is halfway to the limit.
        let due_bytes = (2 * live_bytes).min(live_bytes.midpoint(self.bytes_max));
        self.threshold_bytes = self.threshold_bytes.max(due_bytes);
        Ok(())
    }
}

/// Collects all garbage, and returns the bytes that remain.
pub(crate) fn collect(lua: &Lua) -> Result<usize> {
    let result = lua.gc_collect();
    // A full collection restarts the automatic ones.
    lua.gc_stop();
    result?;
    Ok(lua.used_memory())
}
