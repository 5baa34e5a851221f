//! Preempts the running fiber where `kernel/switches.rs` decides it.

use super::ProcessOs;
use crate::kernel::switches::Preempted;
use squall_fiber::{Current, WaitKind};

/// Rounds of a spin loop per yield. std's mutex spins 100 times, and a yield is slow.
const SPINS_PER_YIELD: u64 = 16;

impl ProcessOs {
    pub(super) fn draw_switch(&self, current: Current<'_>) {
        let mut state = self.kernel.lock();
        let Some(delay) = state.draw_switch(self.id, current.id()) else { return };
        let until = self.clock_after(&state, delay);
        let wait = (delay > 0).then(|| current.begin_wait(WaitKind::Sleep, 0));
        if let Some(switches) = &mut state.switches {
            let waker = wait.as_ref().map(|wait| wait.waker());
            switches.preempted.push(Preempted { process: self.id, fiber: current.id(), waker });
        }
        drop(state);
        match wait {
            Some(wait) => _ = wait.block(Some(until)),
            None => current.yield_now(),
        }
        if let Some(switches) = &mut self.kernel.lock().switches {
            switches.preempted.retain(|preempted| preempted.fiber != current.id());
        }
    }

    pub(super) fn is_preempted(&self, current: Current<'_>) -> bool {
        self.has_switches
            && self.kernel.lock().switches.as_ref().is_some_and(|switches| {
                switches.preempted.iter().any(|preempted| preempted.fiber == current.id())
            })
    }

    /// Yields even during a wait that has begun: the fiber cannot proceed until another has run.
    pub(super) fn count_spin(&self, current: Current<'_>) {
        if squall_fiber::lock::is_held() || !current.may_suspend() {
            return;
        }
        let yields = self.kernel.lock().switches.as_mut().is_some_and(|switches| {
            if !current.is_preemptible() {
                switches.exempt.insert(current.id());
            }
            switches.spins += 1;
            switches.spins.is_multiple_of(SPINS_PER_YIELD)
        });
        if yields {
            current.yield_now();
        }
    }
}
