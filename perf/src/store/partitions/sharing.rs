//! Estimates at how many cores the memory that all workers write would bound a node's rate.
//!
//! A cache line serves one core at a time. If a request spends the share `s` of its CPU time on
//! moving a line, `1 / s` cores keep that line busy. `perf/partitions.md` explains each row.

use crate::cluster::Cluster;
use crate::program::{allowed_cpus, pin_this_thread};
use anyhow::{Context, Result};
use serde::Serialize;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::thread;
use std::time::Instant;

/// The transfers of a cache line that one reading of the clock covers, and the number of readings.
const TRANSFERS_PER_SAMPLE: u64 = 1000;
const SAMPLES: u64 = 200;
/// The lines that move with a short lock: its own, that of its state, and that of one element.
const LINES_PER_LOCK: f64 = 3.0;
/// The lines of the table of idle times, before eviction lets it grow.
const IDLE_TIME_LINES: f64 = 256.0;

/// What the nodes of a cluster have counted together.
#[derive(Clone, Copy)]
pub struct Counts {
    requests: f64,
    rpc_updates: f64,
    sleeps: f64,
    slow_requests: f64,
}

/// The cost of one shared thing under one load.
#[derive(Serialize)]
pub struct Shared {
    pub what: &'static str,
    pub load: &'static str,
    /// At most this many cache lines move for each request.
    pub transfers: f64,
    /// Of the request's CPU time.
    pub share: f64,
    /// `None` if no request has used it.
    pub cores_max: Option<f64>,
}

impl Counts {
    pub fn read(cluster: &Cluster) -> Result<Self> {
        let pages = cluster.nodes().map(|node| cluster.store.metrics(node));
        let pages = pages.collect::<Result<Vec<_>>>()?;
        let total = |name: &str| -> Result<f64> {
            let prefix = format!("squall_{name}_total ");
            let value = |page: &String| {
                page.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<f64>().ok())
            };
            let sum = pages.iter().map(value).sum::<Option<f64>>();
            sum.with_context(|| format!("a node lacks the metric {prefix}"))
        };
        let slow = |node| cluster.info(node, "slowlog_commands_count");
        Ok(Self {
            requests: total("redis_commands")?,
            // A frame counts itself and its bytes, and at most one write.
            rpc_updates: 2.0 * total("rpc_frames_received")?
                + 3.0 * total("rpc_frames_sent")?
                + total("rpc_calls")?
                + total("rpc_requests_served")?,
            sleeps: total("worker_sleeps")?,
            slow_requests: cluster.nodes().map(slow).sum::<Option<u64>>().context("INFO")? as f64,
        })
    }
}

/// A load, and what the nodes have counted before and after it.
pub struct Observed {
    pub load: &'static str,
    pub counts: [Counts; 2],
    /// Per request, on all nodes.
    pub cpu_us: f64,
    /// The locks of its partition that a request takes at the leader.
    pub partition_locks: f64,
}

impl Observed {
    pub fn costs(&self, transfer_ns: f64) -> [Shared; 5] {
        let [before, after] = self.counts;
        let per_request = |count: fn(Counts) -> f64| {
            (count(after) - count(before)) / (after.requests - before.requests)
        };
        let cost = |what, transfers: f64, independent_lines: f64| {
            let share = transfers * transfer_ns / (self.cpu_us * 1e3);
            let cores_max = (share > 0.0).then(|| independent_lines / share);
            Shared { what, load: self.load, transfers, share, cores_max }
        };
        [
            cost("counters of RPCs", per_request(|counts| counts.rpc_updates), 1.0),
            // A sleep and its end make six atomic changes in `fiber/src/worker/sleep.rs`.
            cost("count of sleeping workers", 6.0 * per_request(|counts| counts.sleeps), 1.0),
            cost("slow log", LINES_PER_LOCK * per_request(|counts| counts.slow_requests), 1.0),
            cost("idle times of keys", 1.0, IDLE_TIME_LINES),
            cost("locks of one partition", LINES_PER_LOCK * self.partition_locks, 1.0),
        ]
    }
}

/// Measures how long a cache line takes from one core to another: two threads take turns at one
/// counter. Returns the highest median among the first core's partners, because two processors
/// may be threads of one core. Returns `None` with a single processor.
pub fn transfer_ns() -> Result<Option<f64>> {
    let mut cpus = allowed_cpus().into_iter();
    let first = cpus.next().context("no processor is allowed")?;
    Ok(cpus.map(|other| transfer_ns_between([first, other])).reduce(f64::max))
}

fn transfer_ns_between(cpus: [usize; 2]) -> f64 {
    let turn = &AtomicU64::new(0);
    let take_turns = |own: usize| {
        // Unpinned it still measures some pair. Giving up would leave the other thread spinning.
        let _ = pin_this_thread(&[cpus[own]]);
        let sample = |number: u64| {
            let started = Instant::now();
            let turns = number * TRANSFERS_PER_SAMPLE..(number + 1) * TRANSFERS_PER_SAMPLE;
            for next in turns.skip(own).step_by(2) {
                while turn.load(Acquire) != next {}
                turn.store(next + 1, Release);
            }
            started.elapsed().as_nanos() as f64 / TRANSFERS_PER_SAMPLE as f64
        };
        Vec::from_iter((0..SAMPLES).map(sample))
    };
    let samples = thread::scope(|scope| {
        scope.spawn(|| take_turns(1));
        scope.spawn(|| take_turns(0)).join().expect("it does not panic")
    });
    crate::figures::summarize(&samples).expect("there are samples").median
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_that_takes_a_hundredth_of_a_request_bounds_a_hundred_cores() {
        let before = Counts { requests: 50.0, rpc_updates: 7.0, sleeps: 0.0, slow_requests: 3.0 };
        let counts = [before, Counts { requests: 150.0, rpc_updates: 207.0, ..before }];
        let observed = Observed { load: "", counts, cpu_us: 20.0, partition_locks: 1.0 };
        let [rpc, _, slow_log, ..] = observed.costs(100.0);
        assert_eq!((rpc.transfers, rpc.share, rpc.cores_max), (2.0, 0.01, Some(100.0)));
        assert_eq!(slow_log.cores_max, None);
    }
}
