//! Counts the steps and the memory of a run, and decides when the collector runs.
//!
//! A script can observe a collection: through weak tables, and through the order of keys that it
//! deletes and inserts again. So a warm interpreter never collects during a run, and its result
//! counts only if its whole heap stays below [`warm_bytes_max`]. A fresh interpreter first collects
//! at twice that size. A run therefore sees no collection on any replica, or the same ones on all.

use mlua::{Error, Lua, Result};
use squall_resp::{Frame, error};

use crate::Limits;

/// Lua instructions between two calls of the hook.
pub(crate) const HOOK_STEPS: u32 = 1000;
/// Bytes that are copied or compared in the time of a step.
pub(crate) const STEP_BYTES: usize = 8;
/// Between 0.3 ms and about 1 ms.
const YIELD_STEPS: u64 = 100_000;
/// A run continues this far beyond its limit, and fails afterwards. Otherwise the steps that report
/// a full warm heap could look like the end of the steps, which is final.
const OVERDRAFT_STEPS: u64 = 20_000;

pub(crate) fn warm_bytes_max(limits: Limits) -> usize {
    (limits.memory_bytes_max / 8).min(32 << 20) as usize
}

/// Why a run ended early. Scripts cannot catch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Steps,
    Memory,
    Stack,
    /// The run needs [`Dialect::ObjectKeys`](crate::dialect::Dialect::ObjectKeys).
    ObjectKey,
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
    stop: Option<Stop>,
    /// The limit for the heap above its baseline, and for each buffer outside the heap.
    pub bytes_max: usize,
    steps: u64,
    steps_max: u64,
    next_yield: u64,
    is_warm: bool,
    baseline: usize,
    /// Above this heap size a warm run stops and a fresh one collects.
    threshold: usize,
}

impl Meter {
    pub fn start(lua: &Lua, limits: Limits, baseline: usize, is_warm: bool) -> Result<Self> {
        let bytes_max = limits.memory_bytes_max.min(1 << 40) as usize;
        let warm = warm_bytes_max(limits);
        // Lua reports a stack that cannot double as an ordinary error. With the factor 4, a warm
        // run is above its threshold by then.
        let (threshold, hard_limit) =
            if is_warm { (warm, 4 * warm) } else { (2 * warm, bytes_max) };
        lua.set_memory_limit(baseline + hard_limit)?;
        let steps_max = limits.steps_max;
        let meter = Self { next_yield: YIELD_STEPS, ..Self::default() };
        Ok(Self { bytes_max, steps_max, is_warm, baseline, threshold, ..meter })
    }

    /// Returns the first reason to stop.
    pub fn record(&mut self, stop: Stop) -> Stop {
        let is_out_of_steps =
            !self.is_warm && stop != Stop::ObjectKey && self.steps > self.steps_max;
        *self.stop.get_or_insert(if is_out_of_steps { Stop::Steps } else { stop })
    }

    /// Records the reason, and returns an error that unwinds the script.
    pub fn stop(&mut self, stop: Stop) -> Error {
        self.record(stop);
        Error::runtime("stopped")
    }

    pub fn charge(&mut self, steps: u64) -> Result<()> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max.saturating_add(OVERDRAFT_STEPS) || self.stop.is_some() {
            return Err(self.stop(Stop::Steps));
        }
        if self.steps >= self.next_yield {
            self.next_yield = self.steps.saturating_add(YIELD_STEPS);
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Checks the limits a last time, and lifts the one on memory.
    pub fn finish(&mut self, lua: &Lua) -> Result<()> {
        self.check_heap(lua)?;
        self.charge(OVERDRAFT_STEPS)?;
        lua.set_memory_limit(0).map(drop)
    }

    pub fn check_heap(&mut self, lua: &Lua) -> Result<()> {
        let used = lua.used_memory().saturating_sub(self.baseline);
        if used <= self.threshold {
            return Ok(());
        }
        if self.is_warm {
            return Err(self.stop(Stop::Memory));
        }
        self.charge((used / STEP_BYTES) as u64)?;
        let live = collect(lua)
            .map_err(|error| self.stop(Stop::of(&error)))?
            .saturating_sub(self.baseline);
        self.threshold = self.threshold.max((2 * live).min(live.midpoint(self.bytes_max)));
        Ok(())
    }
}

/// Collects all garbage, and returns the bytes that remain.
pub(crate) fn collect(lua: &Lua) -> Result<usize> {
    let result = lua.gc_collect();
    // A full collection restarts the automatic ones.
    lua.gc_stop();
    result.map(|()| lua.used_memory())
}
