//! The task that adapts the number of workers in use to the load.
//!
//! `host.rs` measures whether the host has a core to spare, `policy.rs` decides, and the front
//! end's `Workers` moves the connections and the appliers.

mod host;
mod policy;

use std::time::{Duration, Instant};

use self::host::HostMeter;
use self::policy::Round;
use crate::node::shared::Shared;

const ROUND: Duration = Duration::from_millis(100);
/// After a crowded round, the node takes no further worker for this long.
const PAUSE: Duration = Duration::from_secs(1);
/// The node keeps spare workers for this long, so that the next burst finds them in use.
const HOLD: Duration = Duration::from_secs(2);

pub(crate) fn adapt_workers(root: &Shared) {
    let workers = &*root.node.front_state.workers;
    let worker_count = squall_fiber::worker_count();
    let (mut host, mut before) = (HostMeter::default(), BusyTimes::now());
    let (mut in_use, mut crowded_at, mut busy_at) = (1, None::<Instant>, Instant::now());
    while worker_count > 1 && !workers.is_fixed() && !root.group.is_stopping() {
        workers.begin_round(in_use);
        std::thread::sleep(ROUND);
        let now = BusyTimes::now();
        let mut round = Round {
            busy: now.shares_since(&before).take(in_use).collect(),
            active_tasks: workers.active_tasks(),
            active_appliers: workers.active_appliers(),
            was_crowded: crowded_at.is_some_and(|at| at.elapsed() < PAUSE),
            was_busy: busy_at.elapsed() < HOLD,
            worker_count,
            host: None,
        };
        before = now;
        // A node with little to do reads no file.
        if round.needs_host() {
            round.host = squall_fiber::run_blocking(|| host.measure());
        } else {
            host = HostMeter::default();
        }
        if round.is_crowded() {
            crowded_at = Some(Instant::now());
        }
        if !round.has_one_to_spare() {
            busy_at = Instant::now();
        }
        let next = round.workers_for_next();
        if next != in_use {
            log::debug!("node {} uses {next} workers instead of {in_use}: {round}", root.id);
        }
        in_use = next;
    }
}

struct BusyTimes {
    at: Instant,
    by_worker: Vec<Duration>,
}

impl BusyTimes {
    fn now() -> Self {
        let workers = squall_fiber::current_metrics().workers;
        Self { at: Instant::now(), by_worker: workers.iter().map(|it| it.busy_time).collect() }
    }

    fn shares_since(&self, before: &Self) -> impl Iterator<Item = f64> {
        let pairs = self.by_worker.iter().zip(&before.by_worker);
        pairs.map(|(now, then)| now.saturating_sub(*then).div_duration_f64(self.at - before.at))
    }
}
