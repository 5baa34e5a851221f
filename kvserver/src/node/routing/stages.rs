//! The node's interpreters for scripts across partitions. Their number bounds the memory of Lua.

use std::time::Duration;

use parking_lot::Mutex;
use squall_fiber::sync::Semaphore;
use squall_kvserver_core::command::Stage;

const STAGES_MAX: usize = 16;
/// For all runs of an attempt, whose keys are locked meanwhile.
pub(super) const SCRIPT_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Stages {
    permits: Semaphore,
    /// The most recently used is last, because it has the most compiled scripts.
    idle: Mutex<Vec<Stage>>,
}

impl Default for Stages {
    fn default() -> Self {
        Self { permits: Semaphore::new(STAGES_MAX), idle: Mutex::default() }
    }
}

impl Stages {
    /// Waits for a stage. `work` must not wait for a lock, whose holder may wait here.
    pub fn lend<R>(&self, hash_key: u128, work: impl FnOnce(&mut Stage) -> R) -> R {
        let _permit = self.permits.acquire();
        let idle = self.idle.lock().pop();
        let mut stage = idle.unwrap_or_else(|| Stage::new(hash_key));
        let result = work(&mut stage);
        self.idle.lock().push(stage);
        result
    }
}
