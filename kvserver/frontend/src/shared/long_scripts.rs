//! The scripts of this node's clients that need more than one trial, so that other clients can see
//! and kill them. `connection/trials.rs` runs the trials.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use squall_kvserver_core::command::{Call, flag};
use squall_resp::{Frame, error};

#[derive(Default)]
pub(crate) struct LongScripts {
    /// Whether `running` has any, so that other commands need no lock. Changes under that lock.
    is_any: AtomicBool,
    /// The oldest is first.
    running: Mutex<Vec<Arc<LongScript>>>,
}

pub(crate) struct LongScript {
    /// The `CLIENT ID` of its connection.
    client: u64,
    pub call: Call,
    pub database: u8,
    pub started: Instant,
    /// A `KILL` has requested that no further trial starts.
    pub must_stop: AtomicBool,
    /// Set at the end. False if the last trial has completed, even after a `KILL`.
    pub was_killed: OnceLock<bool>,
}

impl LongScripts {
    pub fn insert(
        &self,
        client: u64,
        call: Call,
        database: u8,
        started: Instant,
    ) -> Arc<LongScript> {
        let script = Arc::new(LongScript {
            client,
            call,
            database,
            started,
            must_stop: AtomicBool::new(false),
            was_killed: OnceLock::new(),
        });
        let mut running = self.running.lock();
        running.push(Arc::clone(&script));
        self.is_any.store(true, Relaxed);
        script
    }

    pub fn remove(&self, script: &Arc<LongScript>) {
        let mut running = self.running.lock();
        running.retain(|other| !Arc::ptr_eq(other, script));
        self.is_any.store(!running.is_empty(), Relaxed);
    }

    #[inline]
    pub fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    pub fn must_stop(&self, client: u64) -> bool {
        let is_meant = |it: &Arc<LongScript>| it.client == client && it.must_stop.load(Relaxed);
        self.is_any() && self.running.lock().iter().any(is_meant)
    }

    pub fn all(&self) -> Vec<Arc<LongScript>> {
        self.running.lock().clone()
    }

    pub fn oldest(&self) -> Option<Arc<LongScript>> {
        self.running.lock().first().cloned()
    }
}

impl LongScript {
    /// Returns the command whose `KILL` stops it.
    pub fn family(&self) -> &'static str {
        if self.call.spec.has(flag::CALLS_FUNCTION) { "FUNCTION" } else { "SCRIPT" }
    }

    /// Returns the reply to the commands that it keeps from running.
    pub fn busy(&self) -> Frame {
        error!(
            "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE.",
            self.family()
        )
    }
}
