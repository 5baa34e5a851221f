//! Follows the turns of one worker. Requests a successor for a worker that a fiber stalls, and
//! starts the report of a turn that lasts. For the watchdog's thread.
//!
//! Stalls come in bursts, and their delays add up for the fibers at the end of the queue. So the
//! fibers that are ready at a stall get far less time: the watch *hurries* until they have run.

use super::report::{LongTurn, Report, count_incident};
use super::{TICK, thread_cpu_time, threshold};
use crate::deadlock::is_runnable;
use crate::scheduler::Shared;
use crate::worker::Worker;
use core::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The CPU time after which a turn that the watchdog has seen is a stall. By then a fiber that
/// spends its budget has yielded.
const COMPUTING_MAX: Duration = Duration::from_micros(1500);
/// A turn without CPU time is checked at this interval. On a busy host its thread may only be
/// waiting for a processor. Telling that from a blocking call takes a descriptor, which the program
/// may expect from its next `open`.
const BLOCKED_MAX: Duration = Duration::from_millis(8);
/// In a hurry: the tick, which then is also the limit for any call, and the limit of CPU time.
pub(super) const HURRIED_TICK: Duration = Duration::from_micros(200);
const HURRIED_COMPUTING_MAX: Duration = Duration::from_micros(150);

#[derive(Default)]
pub(super) struct WorkerWatch {
    /// The worker's count at the last tick.
    pub(super) switches: u64,
    /// The worker's turn at the last tick, if it was awake.
    present: Option<Turn>,
    /// Turns on threads that the worker has left, and ended turns whose report is not complete.
    earlier: Vec<Turn>,
    hurry: Hurry,
}

#[derive(Default)]
struct Hurry {
    /// The number of the last turn to hurry for; `None` without a hurry.
    last_turn: Option<u64>,
}

impl Hurry {
    fn includes(&self, turn: u64) -> bool {
        self.last_turn.is_some_and(|last| turn <= last)
    }

    /// Called at each tick with the worker's turn, if it is awake, and the count of ready fibers.
    fn update(&mut self, turn: Option<&Turn>, now: Instant, ready: impl FnOnce() -> usize) {
        self.last_turn = match turn {
            None => None,
            // A fiber that cannot be left would otherwise keep the watchdog busy until its end.
            Some(turn) if now - turn.since > 2 * BLOCKED_MAX => None,
            Some(turn) if self.includes(turn.number) => self.last_turn,
            Some(turn) if turn.has_requested_successor => {
                Some(turn.number + ready() as u64).filter(|last| *last > turn.number)
            }
            Some(_) => None,
        };
    }
}

/// A turn that the watchdog has seen. The times count from then.
struct Turn {
    /// The worker's count of switches.
    number: u64,
    thread_id: i32,
    since: Instant,
    cpu_at_start: Duration,
    /// When to look again whether the thread is blocked.
    next_look: Instant,
    is_hurried: bool,
    has_requested_successor: bool,
    /// When the watchdog saw the turn last.
    seen: Instant,
    /// It is over the threshold, and counts as an incident while another report is in progress.
    is_counted: bool,
    report: Option<Report>,
}

impl WorkerWatch {
    pub(super) fn check(&mut self, shared: &Arc<Shared>, worker: &Worker, now: Instant) {
        let is_awake = worker.is_awake(shared);
        self.switches = worker.switches.load(Ordering::Relaxed);
        let seen = (self.switches, worker.thread_id());
        let ended = self.present.take_if(|turn| !is_awake || (turn.number, turn.thread_id) != seen);
        self.earlier.extend(ended.filter(|it| it.has_requested_successor || it.report.is_some()));
        let is_hurried = self.hurry.includes(self.switches);
        match &mut self.present {
            Some(turn) => turn.relieve(shared, worker, now),
            None if is_awake => self.present = Some(Turn::new(seen.0, seen.1, now, is_hurried)),
            None => {}
        }
        let ready = || worker.ready_len() + shared.injected_len();
        self.hurry.update(self.present.as_ref(), now, ready);
        if is_awake {
            worker.nudge();
        }
        if !self.earlier.is_empty() {
            self.follow_earlier(shared, worker, now);
        }
    }

    fn follow_earlier(&mut self, shared: &Arc<Shared>, worker: &Worker, now: Instant) {
        let stalls = worker.stalls();
        self.earlier.retain_mut(|turn| {
            match stalls.iter().find(|it| (it.turn, it.thread_id) == (turn.number, turn.thread_id))
            {
                Some(stall) if stall.is_own_call => false,
                Some(_) => {
                    turn.report_if_due(shared, worker, now);
                    true
                }
                None => {
                    turn.report.as_mut().is_some_and(|report| !report.end(turn.seen - turn.since))
                }
            }
        });
    }

    pub(super) fn is_in_hurry(&self) -> bool {
        self.hurry.last_turn.is_some()
    }

    pub(super) fn sees_stall(&self) -> bool {
        self.present.as_ref().is_some_and(|turn| turn.has_requested_successor)
    }

    /// Whether a report may become due while the worker sleeps.
    pub(super) fn expects_report(&self) -> bool {
        let is_open = |turn: &Turn| turn.report.as_ref().is_none_or(|report| !report.is_written());
        threshold().is_some() && self.earlier.iter().any(is_open)
    }
}

impl Turn {
    fn new(number: u64, thread_id: i32, now: Instant, is_hurried: bool) -> Self {
        Self {
            number,
            thread_id,
            since: now,
            cpu_at_start: thread_cpu_time(thread_id),
            next_look: if is_hurried { now } else { now + BLOCKED_MAX },
            is_hurried,
            seen: now,
            is_counted: false,
            has_requested_successor: false,
            report: None,
        }
    }

    fn cpu_time(&self) -> Duration {
        thread_cpu_time(self.thread_id).saturating_sub(self.cpu_at_start)
    }

    /// Helps the other fibers of a worker that is still in this turn.
    fn relieve(&mut self, shared: &Arc<Shared>, worker: &Worker, now: Instant) {
        if now - self.since >= TICK && worker.ready_len() != 0 {
            // An idle worker can steal the fibers that are queued here.
            shared.wake_searcher();
        }
        if shared.spares.has_idle() && worker.can_change_thread() && self.is_stall(now) {
            self.has_requested_successor = true;
            shared.spares.request(worker.index, self.number);
        }
        self.report_if_due(shared, worker, now);
    }

    fn is_stall(&mut self, now: Instant) -> bool {
        let computing_max = if self.is_hurried { HURRIED_COMPUTING_MAX } else { COMPUTING_MAX };
        if self.has_requested_successor || self.cpu_time() >= computing_max {
            return true;
        }
        if now < self.next_look {
            return false;
        }
        self.next_look = if self.is_hurried { now } else { now + BLOCKED_MAX };
        !is_runnable(self.thread_id)
    }

    fn report_if_due(&mut self, shared: &Arc<Shared>, worker: &Worker, now: Instant) {
        self.seen = now;
        self.report.take_if(Report::has_missed);
        let Some(threshold) = threshold() else { return };
        let time = now - self.since;
        if time < threshold || self.report.is_some() || (self.is_counted && !Report::may_begin()) {
            return;
        }
        let cpu = self.cpu_time().min(time);
        // Do not blame the fiber if other processes have the CPUs, or if the process was stopped.
        if cpu < threshold / 2 && is_runnable(self.thread_id) {
            return;
        }
        if !Report::may_begin() {
            self.is_counted = true;
            return count_incident(worker);
        }
        let Self { number, thread_id, is_counted, .. } = *self;
        let turn = LongTurn { worker: worker.index, number, thread_id, time, cpu, is_counted };
        self.report = Some(Report::begin(shared, turn));
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::sys;
    use std::sync::mpsc;

    fn stall(number: u64, now: Instant) -> Turn {
        Turn { has_requested_successor: true, ..Turn::new(number, 0, now, false) }
    }

    #[test]
    fn hurry_covers_the_fibers_that_were_ready_at_the_first_stall() {
        let (mut hurry, now) = (Hurry::default(), Instant::now());
        hurry.update(Some(&Turn::new(9, 0, now, false)), now, || 3);
        hurry.update(Some(&stall(10, now)), now, || 0);
        assert_eq!(hurry.last_turn, None, "no stall, or no fiber that it delays");
        hurry.update(Some(&stall(10, now)), now, || 3);
        hurry.update(Some(&stall(11, now)), now, || 50);
        assert!(hurry.includes(13) && !hurry.includes(14));
        hurry.update(Some(&Turn::new(14, 0, now, false)), now, || 50);
        assert_eq!(hurry.last_turn, None);
    }

    #[test]
    fn sleep_or_a_turn_that_keeps_its_worker_ends_the_hurry() {
        let now = Instant::now();
        for turn in [None, Some(&stall(11, now))] {
            let mut hurry = Hurry { last_turn: Some(13) };
            hurry.update(turn, now + 3 * BLOCKED_MAX, || 2);
            assert_eq!(hurry.last_turn, None);
        }
    }

    #[test]
    fn blocked_thread_is_a_stall_at_once_only_in_a_hurry() {
        let ((send_id, id), (end, wait_for_end)) = (mpsc::channel(), mpsc::channel::<()>());
        let thread = std::thread::spawn(move || {
            send_id.send(sys::thread_id()).unwrap();
            wait_for_end.recv().unwrap_err();
        });
        let (id, now) = (id.recv().unwrap(), Instant::now());
        while is_runnable(id) {
            sys::yield_thread();
        }
        assert!(Turn::new(1, id, now, true).is_stall(now + HURRIED_TICK));
        let mut calm = Turn::new(1, id, now, false);
        assert!(!calm.is_stall(now + TICK));
        assert!(calm.is_stall(now + BLOCKED_MAX));
        drop(end);
        thread.join().unwrap();
    }
}
