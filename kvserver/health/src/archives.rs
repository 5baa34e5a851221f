//! The cluster's archives, and the findings about them. `archives.toml` has the wording.

use std::collections::BTreeMap;

use serde::Deserialize;
use squall_api::status::{ArchiveState, ArchiveStatus, NodeStatus};

use crate::finding::{Texts, Values, Wording, rough_period};
use crate::{Finding, Kind, Language, Severity};

/// The tables of `archives.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    Behind,
    Failing,
    Silent,
}

/// Returns each archive by its latest report: a node that was down or cut off has an old one.
pub fn latest_archives<'a>(
    statuses: impl IntoIterator<Item = &'a NodeStatus>,
) -> Vec<ArchiveStatus> {
    let mut archives = Vec::from_iter(statuses.into_iter().flat_map(|each| each.archives.clone()));
    archives.sort_by_key(|archive| (archive.location.clone(), archive.report_age_ms));
    archives.dedup_by(|later, first| later.location == first.location);
    archives
}

/// Returns a sentence with the archive's age.
pub fn describe_archive(archive: &ArchiveStatus, language: Language) -> String {
    let (location, age) = (&archive.location, rough_period(archive.age_ms));
    match (archive.newest_unix_ms, language) {
        (Some(_), Language::English) => format!("The newest backup in {location} is {age} old."),
        (Some(_), Language::Chinese) => format!("{location} 中最新的备份距今 {age}。"),
        (None, Language::English) => format!("{location} has no backup yet, after {age}."),
        (None, Language::Chinese) => format!("{location} 在 {age} 之后仍没有可用的备份。"),
    }
}

pub(crate) fn examine(statuses: &BTreeMap<u64, NodeStatus>, language: Language) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("archives.toml"), language);
    let finding = |archive: &ArchiveStatus| {
        let topic = match archive.state {
            ArchiveState::Behind => Topic::Behind,
            ArchiveState::Failing => Topic::Failing,
            ArchiveState::Silent => Topic::Silent,
            ArchiveState::Current | ArchiveState::Starting | ArchiveState::Unknown => return None,
        };
        let values: Values = &[
            ("age", &describe_archive(archive, language)),
            ("location", &archive.location),
            ("silence", &rough_period(archive.report_age_ms)),
            ("failure", &archive.failure.as_deref().unwrap_or_default()),
        ];
        let Texts { problem, remedy } = wording.texts(&topic, values);
        let (kind, severity) = (Kind::Archive, Severity::Warning);
        Some(Finding { kind, severity, node_id: None, at_ms: None, problem, remedy })
    };
    latest_archives(statuses.values()).iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::ArchiveState::*;
    use super::*;

    fn node(archives: &[(&str, ArchiveState, u64)]) -> NodeStatus {
        let archive = |&(location, state, report_age_ms): &(&str, _, _)| ArchiveStatus {
            location: location.into(),
            state,
            report_age_ms,
            ..ArchiveStatus::default()
        };
        NodeStatus { archives: archives.iter().map(archive).collect(), ..NodeStatus::default() }
    }

    #[test]
    fn latest_report_of_each_archive_counts_in_both_languages() {
        let stale = node(&[("s3://a", Silent, 500_000), ("s3://b", Current, 9000)]);
        for (state, expected) in
            [(Current, 0), (Starting, 0), (Behind, 1), (Failing, 1), (Silent, 1)]
        {
            let fresh = node(&[("s3://a", Current, 5), ("s3://b", state, 5)]);
            let statuses = BTreeMap::from([(1, stale.clone()), (2, fresh), (3, node(&[]))]);
            for language in [Language::English, Language::Chinese] {
                let found = examine(&statuses, language);
                assert_eq!(found.len(), expected, "{found:?}");
                assert!(found.iter().all(|finding| finding.problem.contains("s3://b")));
                // A URL may have `?` and `&`, which a shell would interpret.
                assert!(state != Silent || found[0].remedy.contains("forget 's3://b'"));
            }
        }
    }
}
