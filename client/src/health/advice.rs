//! Turns the nodes' reports into findings, each with a remedy. `advice.toml` has the wording.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::certificates::{Certificate, days, wall_ms};
use super::{Availability, Report, Reports, Workload, replicas};
use crate::config::Settings;
use crate::refusal::is_refusal;

const LAG_ENTRIES_MAX: u64 = 10_000;
const DISK_FREE_BYTES_MIN: u64 = 1 << 30;
const LEADER_CHANGES_MAX: u64 = 2;
/// A handover of leadership stays below this.
const UNAVAILABLE_MS_MIN: u64 = 1000;
/// A key is hot with this many commands, if they are also a third of all.
const HOT_KEY_COMMANDS_MIN: u64 = 10_000;

/// What a finding is about. The kinds from `Keys` on are the causes of slow requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Refused,
    NoLeader,
    CertificateExpired,
    DiskFull,
    Unreachable,
    Isolated,
    Lag,
    DiskLow,
    DamagedFiles,
    Memory,
    Clock,
    CertificateExpires,
    Outage,
    Elections,
    HotKey,
    Keys,
    LargeValue,
    LargeCollection,
    Script,
    LeaderWait,
    SlowDisk,
    SlowReplication,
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
    pub node_id: Option<u64>,
    /// When the slowest request ended, or the longest outage began.
    pub at_ms: Option<u64>,
    pub problem: String,
    pub remedy: String,
}

struct Examination {
    texts: BTreeMap<Kind, BTreeMap<Language, [String; 2]>>,
    language: Language,
    findings: Vec<Finding>,
}

/// Returns the findings, the most urgent first.
pub fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let mut examination = Examination::new(language);
    let mut errors = reports.values().filter_map(|report| report.as_ref().err());
    if let Some(error) = errors.find(|error| is_refusal(error))
        && reports.values().all(Result::is_err)
    {
        // The cluster may be well, so advice to start or replace nodes could do harm.
        examination.add(Kind::Refused, None, &[error]);
        return examination.findings;
    }
    let statuses = || reports.values().flatten().map(|report| &report.status);
    let leader = statuses().find(|status| status["role"] == "leader");
    if leader.is_none() {
        examination.add(Kind::NoLeader, None, &[&statuses().count(), &reports.len()]);
    }
    let mut workload = Workload::default();
    for (id, report) in reports {
        match report {
            Ok(report) => {
                examination.node(*id, report, leader.and_then(|status| status["commit"].as_u64()));
                workload.merge(&report.workload);
            }
            Err(error) => _ = examination.add(Kind::Unreachable, Some(*id), &[id, error]),
        }
    }
    let changes = reports.values().flatten().map(|report| report.workload.leader_changes).max();
    if let Some(changes) = changes.filter(|changes| *changes > LEADER_CHANGES_MAX) {
        examination.add(Kind::Elections, None, &[&changes]);
    }
    if leader.is_some() {
        examination.outages(reports);
    }
    examination.workload(workload);
    examination.findings.extend(replicas::examine(reports, language));
    examination.findings.sort_by_key(|finding| (Reverse(finding.severity), finding.kind));
    examination.findings
}

/// Returns the findings about the certificates that kvctl has loaded, except those in `reports`.
/// Once they have expired, no node reports.
pub fn examine_own_certificates(settings: &Settings, reports: &Reports) -> Vec<Finding> {
    let mut examination = Examination::new(Language::English);
    for own in Certificate::both(settings).iter().flatten() {
        if !reports.values().flatten().any(|report| report.certificates.contains(own)) {
            examination.certificate(None, own, wall_ms());
        }
    }
    examination.findings
}

impl Examination {
    fn new(language: Language) -> Self {
        let texts = toml::from_str(include_str!("advice.toml")).expect("a test reads the file");
        Self { texts, language, findings: Vec::new() }
    }

    fn add(&mut self, kind: Kind, node_id: Option<u64>, values: &[&dyn ToString]) -> &mut Finding {
        // One pass, because a key may contain a placeholder.
        let fill = |text: &String| {
            let part =
                |part: &str| part.parse().map_or(part.into(), |at: usize| values[at].to_string());
            text.split(['{', '}']).map(part).collect()
        };
        let [problem, remedy] = self.texts[&kind][&self.language].each_ref().map(fill);
        let severity = if kind <= Kind::DiskFull { Severity::Critical } else { Severity::Warning };
        self.findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
        self.findings.last_mut().expect("just added")
    }

    fn node(&mut self, id: u64, report: &Report, leader_commit: Option<u64>) {
        for certificate in &report.certificates {
            self.certificate(Some(id), certificate, report.now_ms);
        }
        let status = &report.status;
        let number = |name: &str| status[name].as_u64().unwrap_or(0);
        let lag = leader_commit.unwrap_or(0).saturating_sub(number("applied"));
        let (is_full, free) =
            (status["disk_full"] == true, report.disk_free_bytes.unwrap_or(u64::MAX));
        let memory_percent =
            (100 * number("store_bytes")).checked_div(report.memory_bytes_max).unwrap_or(0);
        let offset_ms = status["clock_offset_ms"].as_i64().unwrap_or(0).unsigned_abs();
        let is_isolated =
            leader_commit.is_some() && status["leader"].is_null() && !replicas::refuses(status);
        for (kind, applies, value) in [
            (Kind::DiskFull, is_full, 0),
            (
                Kind::DiskLow,
                !is_full && free < DISK_FREE_BYTES_MIN + number("store_bytes"),
                free >> 20,
            ),
            (Kind::Isolated, is_isolated, 0),
            (Kind::Lag, lag > LAG_ENTRIES_MAX, lag),
            (Kind::DamagedFiles, number("damaged_files") > 0, number("damaged_files")),
            (Kind::Memory, memory_percent >= 90, memory_percent),
            (Kind::Clock, status["clock_is_off"] == true, offset_ms),
        ] {
            if applies {
                self.add(kind, Some(id), &[&id, &value]);
            }
        }
    }

    fn certificate(&mut self, node_id: Option<u64>, certificate: &Certificate, now_ms: u64) {
        let Some(left) = certificate.expires_soon(now_ms) else { return };
        let owner = match (node_id, self.language) {
            (Some(id), Language::English) => format!("node {id}"),
            (Some(id), Language::Chinese) => format!("节点 {id}"),
            (None, _) => "kvctl".into(),
        };
        let kind = if left.is_zero() { Kind::CertificateExpired } else { Kind::CertificateExpires };
        self.add(kind, node_id, &[&owner, &certificate.key, &days(left)]);
    }

    fn outages(&mut self, reports: &Reports) {
        let records = reports.values().flatten().filter_map(|report| report.record.as_ref());
        let records = Vec::from_iter(records);
        // In the records of a minority, a restart of these nodes looks like an outage.
        if 2 * records.len() > reports.len()
            && let Some(whole) = Availability::of_records(&records)
            && whole.unavailable_ms >= UNAVAILABLE_MS_MIN
        {
            let seconds = format!("{:.1}", whole.unavailable_ms as f64 / 1000.0);
            let longest =
                whole.outages_ms.iter().max_by_key(|[start_ms, end_ms]| end_ms - start_ms);
            self.add(Kind::Outage, None, &[&seconds, &whole.outages_ms.len()]).at_ms =
                longest.map(|[start_ms, _]| *start_ms);
        }
    }

    fn workload(&mut self, Workload { commands, by_key, mut slow, .. }: Workload) {
        for (key, count) in by_key {
            if count >= HOT_KEY_COMMANDS_MIN.max(commands / 3) {
                self.add(Kind::HotKey, None, &[&key, &(100 * count / commands.max(count))]);
            }
        }
        slow.sort_by_key(|slow| (slow.cause, Reverse(slow.took_us)));
        for group in slow.chunk_by(|a, b| a.cause == b.cause) {
            let (slowest, count) = (&group[0], group.iter().map(|slow| slow.count).sum::<u64>());
            let took_ms = slowest.took_us / 1000;
            // Every disk and network has a few slow moments.
            let matters = match slowest.cause {
                cause if cause <= Kind::Script => count >= 3 || took_ms >= 100,
                _ => count >= (commands / 100).max(10) || took_ms >= 500,
            };
            if matters {
                let request = format!("{} {}", slowest.command.to_uppercase(), slowest.key);
                self.add(
                    slowest.cause,
                    None,
                    &[&count, &took_ms, &request.trim_end(), &slowest.client],
                )
                .at_ms = Some(slowest.end_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::{Record, Service, SlowRequests, Span};

    fn slow(cause: Kind, count: u64) -> SlowRequests {
        let [command, key, client] = ["set", "{3}", "shop"].map(String::from);
        SlowRequests { cause, command, count, took_us: 20_000, end_ms: 1, key, client }
    }

    fn leader(workload: Workload) -> Report {
        let status = json!({ "role": "leader", "leader": 1, "commit": 50_000, "applied": 50_000 });
        Report { status, workload, ..Report::default() }
    }

    /// A node that did not run for 2 s.
    fn restarted() -> Option<Record> {
        let span = |(start_ms, end_ms)| Span {
            start_ms,
            end_ms,
            service: Service::Serving,
            commands: 0,
            unanswered: 0,
        };
        Some(Record { start_ms: 0, end_ms: 9000, spans: [(0, 10), (2010, 9000)].map(span).into() })
    }

    #[test]
    fn gap_in_the_records_of_a_minority_is_no_outage() {
        let report = |record| Ok(Report { record, ..leader(Workload::default()) });
        for (second, expected) in [(None, 0), (restarted(), 1)] {
            let reports = [(1, report(restarted())), (2, report(second)), (3, report(None))];
            assert_eq!(examine(&reports.into(), Language::English).len(), expected);
        }
    }

    #[test]
    fn few_slow_syncs_are_no_finding() {
        for (count, expected) in [(999, 0), (1000, 1)] {
            let slow = vec![slow(Kind::SlowDisk, count)];
            let report = leader(Workload { commands: 100_000, slow, ..Workload::default() });
            assert_eq!(examine(&[(1, Ok(report))].into(), Language::English).len(), expected);
        }
    }

    #[test]
    fn every_kind_is_found_and_worded_in_both_languages() {
        use Kind::*;
        let causes = [
            Keys,
            LargeValue,
            LargeCollection,
            Script,
            LeaderWait,
            SlowDisk,
            SlowReplication,
            Busy,
        ];
        let busy = leader(Workload {
            commands: 20_000,
            by_key: [("a".into(), 15_000), ("b".into(), 5_000)].into(),
            slow: causes.map(|cause| slow(cause, 500)).into(),
            leader_changes: 3,
            ..Workload::default()
        });
        let status = json!({
            "disk_full": true, "damaged_files": 1, "store_bytes": 95, "clock_is_off": true,
        });
        let certificate = |expires_at_ms| Certificate { key: "tls_key".into(), expires_at_ms };
        let certificates = [0, 1, u64::MAX].map(certificate).into();
        let recorded = Report { record: restarted(), ..Report::default() };
        let refused = Reports::from([(1, Err(squall_rpc::CloseReason::Tls.to_string()))]);
        let reports = Reports::from([
            (1, Ok(Report { disk_free_bytes: Some(5), record: restarted(), certificates, ..busy })),
            (2, Ok(Report { status, memory_bytes_max: 100, ..recorded })),
            (3, Err("refused".into())),
        ]);
        for language in [Language::English, Language::Chinese] {
            let found =
                [&refused, &Reports::new(), &reports].map(|all| examine(all, language)).concat();
            assert!(
                found.iter().map(|finding| finding.kind as u8).eq(0..=Busy as u8),
                "{found:#?}"
            );
            assert!(found[LargeValue as usize].problem.contains("SET {3}"));
        }
    }
}
