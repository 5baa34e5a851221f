//! A finding, and its wording in each language.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// What a finding is about. Findings of one severity are listed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Refused,
    NoLeader,
    CertificateExpired,
    DiskFull,
    ReadOnly,
    Unreachable,
    Isolated,
    MissingReplicas,
    Lag,
    Archive,
    Standby,
    Sites,
    Partitions,
    Balance,
    Placement,
    Settings,
    DiskLow,
    DamagedFiles,
    Memory,
    Tiers,
    Clock,
    CertificateExpires,
    Transition,
    OwnPassword,
    Outage,
    Elections,
    HotKey,
    // The remaining kinds are the causes of slow requests.
    Keys,
    LargeValue,
    LargeCollection,
    Script,
    LeaderWait,
    SlowDisk,
    SlowReplication,
    /// Also stands for a cause that a later release reports.
    #[serde(other)]
    Busy,
}

/// The values are the exit codes of `kvctl doctor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Warning = 1,
    Critical = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Language {
    #[serde(rename = "en")]
    English,
    #[serde(rename = "zh")]
    Chinese,
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub kind: Kind,
    pub severity: Severity,
    /// `None` if it concerns the whole cluster.
    pub node_id: Option<u64>,
    /// When the slowest request ended, or the longest outage began.
    pub at_ms: Option<u64>,
    pub problem: String,
    pub remedy: String,
}

/// The value for each `{placeholder}` of a text, by name.
pub(crate) type Values<'a> = &'a [(&'a str, &'a dyn Display)];

/// In the files, a list of both.
#[derive(Deserialize)]
pub(crate) struct Texts {
    pub problem: String,
    pub remedy: String,
}

/// The texts of one of this crate's TOML files, by the name of their table.
pub(crate) struct Wording<Topic> {
    texts: BTreeMap<Topic, BTreeMap<Language, Texts>>,
    pub language: Language,
}

impl<Topic: Ord + DeserializeOwned> Wording<Topic> {
    pub fn parse(file: &str, language: Language) -> Self {
        Self { texts: toml::from_str(file).expect("a test reads the file"), language }
    }

    pub fn texts(&self, topic: &Topic, values: Values) -> Texts {
        let Texts { problem, remedy } = &self.texts[topic][&self.language];
        Texts { problem: fill(problem, values), remedy: fill(remedy, values) }
    }
}

/// Formats a length of time in one unit, rounded down, such as `90 s` or `3 h`.
pub fn rough_period(ms: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(86_400, "d"), (3600, "h"), (60, "min")];
    let seconds = ms / 1000;
    let (length, unit) =
        UNITS.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}

pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

/// Replaces the placeholders in one pass, because a value such as a key may look like one.
fn fill(template: &str, values: Values) -> String {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').expect("a test fills each text");
        let (_, value) =
            values.iter().find(|(given, _)| *given == name).expect("a test fills each text");
        text += before;
        text += &value.to_string();
        rest = after;
    }
    text + rest
}
