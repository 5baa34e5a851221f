//! The runtime benchmarks: experiments and contenders.

use squall_bench_harness::{Load, Test};

/// One variant of a runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contender {
    /// The name in tables, and the key in recorded results.
    pub label: &'static str,
    pub program: &'static str,
    pub variant: &'static str,
}

const fn contender(label: &'static str, program: &'static str, variant: &'static str) -> Contender {
    Contender { label, program, variant }
}

pub const PRIVATE: Contender = contender("Squall, private TLS", "bench_squall", "private");
pub const SHARED: Contender = contender("Squall, shared TLS", "bench_squall", "shared");
const TOKIO: Contender = contender("tokio current_thread", "bench_tokio", "current-thread");
const TOKIO_MULTI: Contender = contender("tokio multi_thread", "bench_tokio", "multi-thread");
const MAY: Contender = contender("may", "bench_may", "may");
const OPEN_COROUTINE: Contender =
    contender("open-coroutine", "bench_open_coroutine", "open-coroutine");
const GO: Contender = contender("Go", "bench_go", "go");
pub const FIBERIZE: Contender = contender("fiberize", "fiberize", "");
pub const THREADS: Contender = contender("std threads", "bench_threads", "threads");
const EPOLL: Contender = contender("raw epoll", "bench_epoll", "epoll");

/// The servers of which one request computes.
pub const STALL: [Contender; 4] = [PRIVATE, TOKIO_MULTI, GO, THREADS];

/// One row of an experiment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Entry {
    pub contender: Contender,
    /// Distinguishes rows of the same contender.
    pub note: &'static str,
    pub test: Test,
    /// Operations or tasks in a full run.
    pub count: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// CPU time per operation. Unlike wall time, it excludes other programs on the core.
    CpuNs,
    WallSeconds,
    /// Memory per task.
    MemoryBytes,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Experiment {
    /// The name for `--only`.
    pub key: &'static str,
    pub title: &'static str,
    pub metric: Metric,
    /// The [`Entry::label`] of the entry that ratios refer to.
    pub baseline: Option<&'static str>,
    pub entries: Vec<Entry>,
    /// Limits the rounds of slow experiments.
    pub rounds_max: u16,
}

impl Entry {
    pub fn label(&self) -> String {
        if self.note.is_empty() {
            return self.contender.label.into();
        }
        format!("{}, {}", self.contender.label, self.note)
    }

    fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }
}

fn entry(contender: Contender, test: Test, count: u64) -> Entry {
    Entry { contender, note: "", test, count }
}

const ANY_ROUNDS: u16 = u16::MAX;

/// Returns all experiments except echo and hooks.
pub fn experiments() -> Vec<Experiment> {
    use Test::*;
    vec![
        Experiment {
            key: "yield",
            title: "yield, per switch (two tasks on one core)",
            metric: Metric::CpuNs,
            baseline: Some("tokio current_thread, own waker"),
            rounds_max: ANY_ROUNDS,
            entries: vec![
                entry(PRIVATE, Yield, 2_000_000),
                entry(SHARED, Yield, 2_000_000),
                entry(TOKIO, Yield, 2_000_000).note("own waker"),
                entry(TOKIO, YieldNow, 500_000).note("yield_now"),
                entry(TOKIO_MULTI, Yield, 2_000_000).note("own waker"),
                entry(TOKIO_MULTI, YieldNow, 500_000).note("yield_now"),
                entry(MAY, Yield, 1_000_000),
                entry(GO, Yield, 1_000_000),
                entry(THREADS, Yield, 100_000),
            ],
        },
        Experiment {
            key: "spawn",
            title: "spawn + join, batches of 1,000, per task (one core)",
            metric: Metric::CpuNs,
            baseline: Some("tokio current_thread"),
            rounds_max: ANY_ROUNDS,
            entries: vec![
                entry(PRIVATE, SpawnJoin, 300_000),
                entry(SHARED, SpawnJoin, 300_000),
                entry(TOKIO, SpawnJoin, 300_000),
                entry(TOKIO_MULTI, SpawnJoin, 300_000),
                entry(MAY, SpawnJoin, 100_000),
                entry(GO, SpawnJoin, 300_000),
                entry(OPEN_COROUTINE, SpawnJoin, 1_000),
                entry(THREADS, SpawnJoin, 5_000),
            ],
        },
        Experiment {
            key: "channel",
            title: "channel ping-pong, per round trip (one core, unbounded channels; Go's \
                unbuffered)",
            metric: Metric::CpuNs,
            baseline: Some("tokio current_thread"),
            rounds_max: ANY_ROUNDS,
            entries: vec![
                entry(PRIVATE, PingPong, 500_000),
                entry(SHARED, PingPong, 500_000),
                entry(PRIVATE, StdPingPong, 200_000).note("std::sync::mpsc"),
                entry(TOKIO, PingPong, 500_000),
                entry(TOKIO_MULTI, PingPong, 500_000),
                entry(MAY, PingPong, 200_000),
                entry(GO, PingPong, 500_000),
                entry(THREADS, StdPingPong, 20_000).note("std::sync::mpsc"),
            ],
        },
        Experiment {
            key: "hand-over",
            title: "hand-over by Mutex and Condvar, per turn (one core; std's in Squall and \
                threads)",
            metric: Metric::CpuNs,
            baseline: Some("std threads"),
            rounds_max: ANY_ROUNDS,
            entries: vec![
                entry(PRIVATE, HandOver, 500_000),
                entry(SHARED, HandOver, 500_000),
                entry(MAY, HandOver, 200_000),
                entry(GO, HandOver, 500_000),
                entry(THREADS, HandOver, 20_000),
            ],
        },
        Experiment {
            key: "mutex",
            title: "uncontended std::sync::Mutex, lock + unlock (one core)",
            metric: Metric::CpuNs,
            baseline: Some("std threads"),
            rounds_max: ANY_ROUNDS,
            entries: vec![
                entry(PRIVATE, Mutex, 5_000_000),
                entry(SHARED, Mutex, 5_000_000),
                entry(GO, Mutex, 5_000_000).note("sync.Mutex"),
                entry(THREADS, Mutex, 5_000_000),
            ],
        },
        Experiment {
            key: "memory",
            title: "memory per parked task, bytes (100,000 tasks; may 30,000, threads 10,000)",
            metric: Metric::MemoryBytes,
            baseline: None,
            rounds_max: 5,
            entries: vec![
                entry(PRIVATE, Parked, 100_000),
                entry(SHARED, Parked, 100_000),
                entry(TOKIO, Parked, 100_000),
                entry(TOKIO_MULTI, Parked, 100_000),
                entry(MAY, Parked, 30_000),
                entry(GO, Parked, 100_000),
                entry(THREADS, Parked, 10_000),
            ],
        },
        Experiment {
            key: "sleep",
            title: "100,000 tasks sleep 1 s, seconds in all (one core; may 30,000)",
            metric: Metric::WallSeconds,
            baseline: Some("tokio current_thread"),
            rounds_max: 5,
            entries: vec![
                entry(PRIVATE, Sleep, 100_000),
                entry(SHARED, Sleep, 100_000),
                entry(TOKIO, Sleep, 100_000),
                entry(TOKIO_MULTI, Sleep, 100_000),
                entry(MAY, Sleep, 30_000),
                entry(GO, Sleep, 100_000),
            ],
        },
        Experiment {
            key: "million",
            title: "1,000,000 tasks sleep 1 s, seconds in all (one core)",
            metric: Metric::WallSeconds,
            baseline: Some("Go"),
            rounds_max: 5,
            entries: vec![
                entry(PRIVATE, Sleep, 1_000_000),
                entry(SHARED, Sleep, 1_000_000),
                entry(TOKIO, Sleep, 1_000_000),
                entry(TOKIO_MULTI, Sleep, 1_000_000),
                entry(GO, Sleep, 1_000_000),
            ],
        },
    ]
}

/// Returns whether valgrind can count the contender's work. It supports neither FSGSBASE nor Go's
/// stacks, and does not see the kernel, which does the work for threads.
pub fn counts_instructions(contender: &Contender) -> bool {
    [SHARED, TOKIO, TOKIO_MULTI, MAY].contains(contender)
}

/// The echo servers.
pub const ECHO: [Contender; 9] =
    [PRIVATE, SHARED, EPOLL, TOKIO, TOKIO_MULTI, MAY, GO, THREADS, OPEN_COROUTINE];

pub const ECHO_BASELINE: &str = TOKIO.label;

/// With more connections, open-coroutine exceeds the time limit while it accepts them.
pub const OPEN_COROUTINE_CONNECTIONS_MAX: usize = 64;

pub const ECHO_CONNECTIONS: [usize; 4] = [1, 64, 1_000, 8_000];

/// The runtimes that use all cores.
pub const ALL_CORES: [Contender; 4] = [PRIVATE, TOKIO_MULTI, MAY, GO];

/// Their loads besides echo, with the operations of a full run.
pub const ALL_CORES_LOADS: [(Load, u64); 4] = [
    (Load::SpawnTree, 200_000),
    (Load::ContendedMutex, 1_280_000),
    (Load::ContendedStdMutex, 6_400_000),
    (Load::ManyToMany, 960_000),
];

/// Limits may's tree: with two mappings for each stack it exceeds `vm.max_map_count`.
pub fn supported_count(contender: Contender, load: Load, count: u64) -> u64 {
    if (contender, load) == (MAY, Load::SpawnTree) { count.min(10_000) } else { count }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn baselines_take_part_and_labels_are_unambiguous() {
        for experiment in experiments() {
            let labels: HashSet<_> = experiment.entries.iter().map(Entry::label).collect();
            assert_eq!(labels.len(), experiment.entries.len(), "{}", experiment.key);
            if let Some(baseline) = experiment.baseline {
                assert!(labels.contains(baseline), "{}: {baseline}", experiment.key);
            }
        }
        assert!(ECHO.iter().any(|contender| contender.label == ECHO_BASELINE));
    }
}
