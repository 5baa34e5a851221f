//! What the experiments have measured, and its JSON form.

use super::Arguments;
use super::contender::{Id, Server};
use super::plan::Case;
use super::ratios;
use crate::figures::{Rounds, Summary};
use crate::load::store::StoreFigures;
use serde::Serialize;
use serde_json::{Value, json};

pub const FAILOVER: &str = "failover";
pub const RECOVERY: &str = "recovery";
pub const MEMORY: &str = "memory";
pub const SNAPSHOTS: &str = "snapshots";

pub const FAILOVER_TITLE: &str = "leader killed under load: time without writes";
pub const RECOVERY_TITLE: &str = "a killed node has 1,000,000 keys of 100 B again";
pub const SNAPSHOTS_TITLE: &str = "writes, 64 B, 64 clients, 1,000,000 keys";

/// The rounds of each contender in one experiment.
pub struct Comparison<T>(pub Vec<(Id, Rounds<T>)>);

impl<T> Comparison<T> {
    pub fn rounds(&self, id: impl Into<Id>) -> Option<&Rounds<T>> {
        let id = id.into();
        self.0.iter().find(|(known, _)| *known == id).map(|(_, rounds)| rounds)
    }

    pub fn all(&self) -> impl Iterator<Item = &Rounds<T>> {
        self.0.iter().map(|(_, rounds)| rounds)
    }

    pub fn summary(&self, id: impl Into<Id>, figure: impl Fn(&T) -> f64) -> Option<Summary> {
        self.rounds(id)?.summary(figure)
    }

    pub fn ratio(
        &self,
        subject: impl Into<Id>,
        peer: impl Into<Id>,
        figure: impl Fn(&T) -> f64,
    ) -> Option<Summary> {
        self.rounds(subject)?.ratio_to(self.rounds(peer)?, figure)
    }
}

/// The growth of a server's memory, in bytes per key or per client.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Memory {
    /// Resident, right after the writes.
    pub loaded: f64,
    /// Resident, after a snapshot and a pause.
    pub at_rest: f64,
    /// `used_memory` of `INFO`.
    pub counted: f64,
}

pub enum Experiment {
    Load(Case, Comparison<StoreFigures>),
    /// Seconds.
    Failover(Comparison<f64>),
    /// Seconds.
    Recovery(Comparison<f64>),
    /// With the title of the data.
    Memory(&'static str, Comparison<Memory>),
    /// With frequent snapshots, and without any.
    Snapshots([Rounds<StoreFigures>; 2]),
}

impl Experiment {
    pub fn to_json(&self, arguments: &Arguments) -> Value {
        let timed = |key: &str, times: &Comparison<f64>| {
            let entries: Vec<Value> = times.all().map(entry).collect();
            let seconds = times.rounds(Server::Squall).map(|squall| &squall.rounds);
            json!({ "key": key, "seconds": seconds, "entries": entries })
        };
        let mut value = match self {
            Experiment::Load(Case { key, title, .. }, results) => {
                let entries: Vec<Value> = results.all().map(load_entry).collect();
                let (_, seconds) = arguments.rounds_and_seconds(key);
                json!({ "key": key, "title": title, "seconds": seconds, "entries": entries })
            }
            Experiment::Failover(times) => timed(FAILOVER, times),
            Experiment::Recovery(times) => timed(RECOVERY, times),
            Experiment::Memory(title, sizes) => {
                let entries: Vec<Value> = sizes.all().map(entry).collect();
                json!({ "key": MEMORY, "title": title, "entries": entries })
            }
            Experiment::Snapshots(results) => {
                let entries = results.each_ref().map(load_entry);
                json!({ "key": SNAPSHOTS, "title": SNAPSHOTS_TITLE, "entries": entries })
            }
        };
        let tracked = ratios::of(self);
        value["targets"] = tracked.iter().map(|it| it.limit.target(&it.ratio, &it.unit)).collect();
        value
    }
}

pub fn entry<T: Serialize>(result: &Rounds<T>) -> Value {
    json!({ "label": result.label, "failure": result.failure, "rounds": result.rounds })
}

pub fn load_entry(result: &Rounds<StoreFigures>) -> Value {
    let mut entry = entry(result);
    entry["requests_per_s"] = json!(result.summary(|figures| figures.requests_per_s));
    entry["p50_us"] = json!(result.summary(|figures| figures.p50_us));
    entry["p99_us"] = json!(result.summary(|figures| figures.p99_us));
    entry["server_cpu_us"] = json!(result.summary(|figures| figures.server_cpu_us));
    entry["leader_cpu_us"] = json!(result.summary(|figures| figures.leader_cpu_us));
    entry
}
