//! Measures memory, descriptors, threads and disk space after a round, and finds what grows.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use crate::backups::Backups;
use crate::faults::SPARED_NODES;
use crate::nodes::Nodes;

/// The fewest rounds whose median is compared.
pub const SAMPLES_MIN: usize = 3;
const GROWTH_PERCENT_MAX: u64 = 10;
/// With fewer rounds in a series, the caches still fill, and chance moves the median.
const STEADY_SAMPLES_MIN: usize = 12;
const SHORT_RUN_GROWTH_PERCENT_MAX: u64 = 50;
/// These pools have limits of their own, and a spare thread stays after the stall that started it.
const POOLED_THREADS: [&str; 3] = ["squall-spare", "squall-blocking", "iou-wrk"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    MemoryMib,
    Descriptors,
    Threads,
    DiskMib,
}

impl Resource {
    const ALL: [Resource; 4] = [Self::MemoryMib, Self::Descriptors, Self::Threads, Self::DiskMib];

    fn name(self) -> &'static str {
        match self {
            Self::MemoryMib => "MiB of memory",
            Self::Descriptors => "descriptors",
            Self::Threads => "threads",
            Self::DiskMib => "MiB of disk",
        }
    }

    /// What a node may gain by chance, with other replicas or leaders than before.
    fn noise(self) -> u64 {
        match self {
            Self::MemoryMib => 8,
            Self::Descriptors => 8,
            Self::Threads => 4,
            Self::DiskMib => 32,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Process {
    Node(u64),
    Backup,
}

impl Process {
    /// Returns whether no kill resets the resource, so that rounds can be compared.
    fn keeps(self, resource: Resource) -> bool {
        match self {
            Self::Node(id) => resource == Resource::DiskMib || SPARED_NODES.contains(&id),
            Self::Backup => true,
        }
    }
}

/// For each resource, the amount of each process.
pub struct Usage(BTreeMap<Resource, BTreeMap<Process, u64>>);

impl Usage {
    pub fn measure(nodes: &Nodes, backups: &Backups) -> Usage {
        let mut usage = Usage(BTreeMap::new());
        for id in nodes.cluster.ids() {
            let process_id = nodes.cluster.pid(id).as_raw() as u32;
            usage.add(Process::Node(id), process_id, nodes.disk(id).used_bytes());
        }
        usage.add(Process::Backup, backups.process_id(), bytes_below(&backups.archive_dir));
        usage
    }

    fn add(&mut self, process: Process, process_id: u32, disk_bytes: u64) {
        let list = |dir| fs::read_dir(format!("/proc/{process_id}/{dir}")).unwrap().flatten();
        for resource in Resource::ALL {
            let amount = match resource {
                Resource::MemoryMib => resident_kib(process_id) >> 10,
                Resource::Descriptors => list("fd").count() as u64,
                Resource::Threads => list("task").filter(is_outside_pools).count() as u64,
                Resource::DiskMib => disk_bytes >> 20,
            };
            self.0.entry(resource).or_default().insert(process, amount);
        }
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |(resource, amounts): (&Resource, &BTreeMap<Process, u64>)| {
            format!("{} {:?}", resource.name(), Vec::from_iter(amounts.values()))
        };
        f.write_str(&Vec::from_iter(self.0.iter().map(show)).join(", "))
    }
}

fn is_outside_pools(thread: &fs::DirEntry) -> bool {
    let name = fs::read_to_string(thread.path().join("comm"));
    name.is_ok_and(|name| !POOLED_THREADS.iter().any(|pool| name.starts_with(pool)))
}

fn resident_kib(process_id: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process_id}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

/// Skips the files that are deleted meanwhile.
fn bytes_below(dir: &Path) -> u64 {
    let bytes_of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes_of).sum()
}

/// Compares the medians of two series of rounds, for each resource and process.
pub fn check_flat(earlier: &[Usage], later: &[Usage]) {
    let is_steady = earlier.len().min(later.len()) >= STEADY_SAMPLES_MIN;
    let percent_max = if is_steady { GROWTH_PERCENT_MAX } else { SHORT_RUN_GROWTH_PERCENT_MAX };
    let mut grown = Vec::new();
    for (resource, amounts) in &earlier[0].0 {
        for process in amounts.keys().filter(|process| process.keeps(*resource)) {
            let [before, after] = [earlier, later].map(|usages| {
                let mut amounts = Vec::from_iter(usages.iter().map(|it| it.0[resource][process]));
                amounts.sort();
                amounts[amounts.len() / 2]
            });
            let line = format!("{process:?}: {before}, then {after} {}", resource.name());
            println!("{line}");
            if after > before + before * percent_max / 100 + resource.noise() {
                grown.push(line);
            }
        }
    }
    assert!(grown.is_empty(), "these resources have grown: {grown:#?}");
}
