//! Decides how many workers the next round uses: one more, one fewer, or as many. A pure function.
//!
//! It does not swing, because each step leaves a state in which the opposite one is far off. A
//! worker is dropped only if the others stay well below [`BUSY`]. And it takes at most one core, so
//! its end cannot turn a crowded host into one with [`Room`] for it. The kernel also lets threads
//! wait beside an idle core, so a node that was crowded pauses before it tries again.

use std::fmt;

use squall_kvserver_frontend::{MAIN_WORKER, serving_workers};

/// A worker that has had work for this share of the time needs help.
const BUSY: f64 = 0.8;
/// A worker is dropped if those that get its tasks stay below this share.
const CALM: f64 = 0.5;
/// A worker for connections needs a core of its own: each bundle waits for two hand-overs.
const FOR_CONNECTIONS: Room = Room { idle_cores_min: 0.8, waiting_threads_max: 0.3 };
/// A worker with the applier of a partition does long pieces of work, so part of a core pays. It
/// gains nothing once one thread waits all the time, and the rest is a margin for noise.
const FOR_APPLIERS: Room = Room { idle_cores_min: 0.4, waiting_threads_max: 1.3 };

/// What a worker needs of the host. Invariant: the sum of the two exceeds 1.
struct Room {
    /// For its start.
    idle_cores_min: f64,
    /// While it is in use.
    waiting_threads_max: f64,
}

#[derive(Debug)]
pub(super) struct Round {
    /// For each worker in use, the share of the time in which it had work.
    pub busy: Vec<f64>,
    /// The connections and appliers that had work.
    pub active_tasks: usize,
    pub active_appliers: usize,
    /// Whether a recent round was crowded.
    pub was_crowded: bool,
    /// Whether a recent round had no worker to spare.
    pub was_busy: bool,
    /// The scheduler's workers.
    pub worker_count: usize,
    /// `None` if it was not measured.
    pub host: Option<Host>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    /// By the affinity, and by the cgroup's quota.
    pub permitted_cores: usize,
    /// The mean number of permitted cores that were idle.
    pub idle_cores: f64,
    /// The mean number of this process's threads that waited for a core.
    pub waiting_threads: f64,
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let busiest = self.busy.iter().copied().fold(0.0, f64::max);
        write!(out, "the busiest had work for {:.0} % of the time", 100.0 * busiest)?;
        let Some(Host { idle_cores, waiting_threads, .. }) = self.host else { return Ok(()) };
        write!(out, ", {idle_cores:.1} cores were idle, and {waiting_threads:.1} threads waited")
    }
}

impl Round {
    /// Whether [`Self::host`] can change the decision.
    pub fn needs_host(&self) -> bool {
        self.in_use() > 1 || self.needs_help()
    }

    pub fn workers_for_next(&self) -> usize {
        let in_use = self.in_use();
        if self.is_crowded() || (self.has_one_to_spare() && !self.was_busy) {
            return in_use - 1;
        }
        let needed = self.room_for(in_use + 1).idle_cores_min;
        let has_core = |host: Host| host.idle_cores >= needed && in_use < host.permitted_cores;
        in_use + usize::from(self.needs_help() && self.host.is_some_and(has_core))
    }

    fn in_use(&self) -> usize {
        self.busy.len()
    }

    /// A task uses one worker at a time, so a lone client gains nothing from a second.
    fn needs_help(&self) -> bool {
        let serving = serving_workers(self.in_use());
        self.in_use() < self.worker_count
            && !self.was_crowded
            && self.active_tasks > serving.len()
            && self.busy[serving].iter().any(|busy| *busy >= BUSY)
    }

    /// Returns what the last of so many workers needs.
    fn room_for(&self, workers: usize) -> Room {
        let each_has_applier = self.active_appliers >= serving_workers(workers).len();
        if each_has_applier { FOR_APPLIERS } else { FOR_CONNECTIONS }
    }

    /// Whether the host lacks the room for the last worker in use.
    pub fn is_crowded(&self) -> bool {
        let Room { idle_cores_min, waiting_threads_max } = self.room_for(self.in_use());
        self.host.filter(|_| self.in_use() > 1).is_some_and(|host| {
            self.in_use() > host.permitted_cores
                || (host.waiting_threads >= waiting_threads_max && host.idle_cores < idle_cores_min)
        })
    }

    /// Predicts the shares with one worker fewer. The busiest worker beside the main one stands for
    /// all that serve.
    pub fn has_one_to_spare(&self) -> bool {
        if self.in_use() == 1 {
            return false;
        }
        let (serving, fewer) = (serving_workers(self.in_use()), serving_workers(self.in_use() - 1));
        let each = self.busy[MAIN_WORKER + 1..].iter().copied().fold(0.0, f64::max);
        let each_then = each * serving.len() as f64 / fewer.len() as f64;
        let ordered =
            self.busy[MAIN_WORKER] - if serving.contains(&MAIN_WORKER) { each } else { 0.0 };
        let busiest_then =
            each_then + if fewer.contains(&MAIN_WORKER) { ordered.max(0.0) } else { 0.0 };
        busiest_then < CALM || self.active_tasks <= fewer.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node on a host, under a steady load. The work is in cores.
    #[derive(Clone, Copy, Debug)]
    struct Model {
        ordered_work: f64,
        client_work: f64,
        clients: usize,
        partitions: usize,
        /// The cores that other programs leave.
        free_cores: f64,
        quota: usize,
    }

    const TEN_CORES: Model = Model {
        ordered_work: 0.9,
        client_work: 4.5,
        clients: 256,
        partitions: 0,
        free_cores: 10.0,
        quota: 10,
    };

    impl Model {
        fn round(self, in_use: usize) -> Round {
            let serving = serving_workers(in_use);
            let work = |worker| {
                let own = f64::from(serving.contains(&worker)) * self.client_work;
                own / serving.len() as f64 + f64::from(worker == MAIN_WORKER) * self.ordered_work
            };
            let busy = Vec::from_iter((0..in_use).map(|worker| work(worker).min(1.0)));
            let spare = self.free_cores - busy.iter().sum::<f64>();
            let host = Host {
                permitted_cores: self.quota,
                idle_cores: spare.max(0.0),
                waiting_threads: (-spare).max(0.0),
            };
            let (active_tasks, active_appliers) = (self.clients + self.partitions, self.partitions);
            Round {
                busy,
                active_tasks,
                active_appliers,
                was_crowded: false,
                was_busy: false,
                worker_count: 10,
                host: Some(host),
            }
        }

        /// Returns the number of workers at which it comes to rest.
        fn settle(self, mut in_use: usize) -> usize {
            for _ in 0..20 {
                in_use = self.round(in_use).workers_for_next();
            }
            assert_eq!(self.round(in_use).workers_for_next(), in_use, "{self:?} swings");
            in_use
        }
    }

    #[test]
    fn workers_grow_with_the_load_as_far_as_the_host_allows() {
        for (model, expected) in [
            (TEN_CORES, 7),
            (Model { client_work: 20.0, ..TEN_CORES }, 10),
            (Model { quota: 2, ..TEN_CORES }, 2),
            (Model { free_cores: 1.5, ..TEN_CORES }, 1),
            (Model { free_cores: 1.5, partitions: 2, ..TEN_CORES }, 2),
            (Model { free_cores: 1.2, partitions: 2, ..TEN_CORES }, 1),
            (Model { clients: 1, ..TEN_CORES }, 1),
            (Model { ordered_work: 0.2, client_work: 0.5, ..TEN_CORES }, 1),
            // Scripts: the main worker gets rid of the clients, and more would not help.
            (Model { client_work: 0.1, ..TEN_CORES }, 4),
        ] {
            assert_eq!(model.settle(1), expected, "{model:?}");
        }
    }

    #[test]
    fn workers_shrink_with_the_load_the_free_cores_and_the_quota() {
        for (model, expected) in [
            (Model { ordered_work: 0.1, client_work: 0.3, ..TEN_CORES }, 1),
            (Model { free_cores: 3.0, ..TEN_CORES }, 3),
            (Model { quota: 2, ..TEN_CORES }, 2),
            (Model { clients: 1, ..TEN_CORES }, 1),
        ] {
            assert_eq!(model.settle(10), expected, "{model:?}");
        }
    }

    #[test]
    fn no_steady_load_makes_the_number_swing() {
        let tenths = |count| (0..count).map(|tenths| f64::from(tenths) / 10.0);
        for (ordered_work, client_work) in
            tenths(12).flat_map(|it| tenths(90).map(move |c| (it, c)))
        {
            for free_cores in tenths(100).step_by(7) {
                for (clients, start) in [(2, 1), (5, 10), (256, 1), (256, 10)] {
                    let model =
                        Model { ordered_work, client_work, clients, free_cores, ..TEN_CORES };
                    for partitions in [0, 2, 16] {
                        Model { partitions, ..model }.settle(start);
                    }
                }
            }
        }
    }

    #[test]
    fn node_that_was_crowded_takes_no_further_worker() {
        assert_eq!(TEN_CORES.round(1).workers_for_next(), 2);
        assert_eq!(Round { was_crowded: true, ..TEN_CORES.round(1) }.workers_for_next(), 1);
    }

    #[test]
    fn pause_between_bursts_keeps_the_workers_unless_the_host_is_crowded() {
        let after_burst =
            |model: Model| Round { was_busy: true, ..model.round(4) }.workers_for_next();
        let idle = Model { ordered_work: 0.0, client_work: 0.0, clients: 0, ..TEN_CORES };
        assert_eq!(idle.round(4).workers_for_next(), 3);
        assert_eq!(after_burst(idle), 4);
        assert_eq!(after_burst(Model { free_cores: 2.0, ..TEN_CORES }), 3);
    }

    #[test]
    fn host_that_cannot_be_measured_gets_no_further_worker() {
        assert_eq!(Round { host: None, ..TEN_CORES.round(1) }.workers_for_next(), 1);
    }
}
