//! Turns the nodes' reports into findings, each with a remedy. `advice.toml` has the wording.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use squall_api::status::NodeStatus;
use squall_rpc::tls::Tls;

use crate::certificates::{Certificate, days, wall_ms};
use crate::finding::{Texts, Values, Wording};
use crate::{Availability, Finding, InspectError, Kind, Language, Report, Reports, Severity};
use crate::{
    SlowRequests, Workload, archives, locks, partitions, placement, replicas, sites, tiers,
};

pub(crate) const LAG_ENTRIES_MAX: u64 = squall_api::partitions::CAUGHT_UP_ENTRIES_MAX;
/// Besides the space for a snapshot of the store.
const DISK_FREE_BYTES_MIN: u64 = 1 << 30;
const MEMORY_WARNING_PERCENT: u64 = 90;
const LEADER_CHANGES_MAX: u64 = 2;
/// A handover of leadership stays below this.
const UNAVAILABLE_MS_MIN: u64 = 1000;
/// A key is hot with this many commands, if they are also a third of all.
const HOT_KEY_COMMANDS_MIN: u64 = 10_000;

/// Returns the findings, the most urgent first.
pub fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let mut examination = Examination::new(language);
    if let Some(error) = auth_failure(reports) {
        // The cluster may be well, so advice to start or replace nodes could do harm.
        examination.add(Kind::Refused, None, &[("error", error)]);
        return examination.findings;
    }
    let statuses: BTreeMap<u64, NodeStatus> = reports
        .iter()
        .filter_map(|(id, report)| Some((*id, report.as_ref().ok()?.node_status())))
        .collect();
    let leader = statuses.values().find(|status| status.is_leader());
    match leader {
        Some(_) => examination.check_outages(reports),
        // Keys are served without the root, and `partitions.rs` reports that group.
        None if partitions::is_any_led(reports) => {}
        None => {
            let values: Values = &[("responding", &statuses.len()), ("nodes", &reports.len())];
            examination.add(Kind::NoLeader, None, values);
        }
    }
    // A follower may not have applied the latest setting.
    if leader.is_some_and(|leader| leader.read_only) {
        examination.add(Kind::ReadOnly, None, &[]);
    }
    let mut workload = Workload::default();
    for (&id, report) in reports {
        match report {
            Ok(report) => {
                examination.check_node(id, report, &statuses[&id], leader);
                workload.merge(&report.workload);
            }
            Err(_) if placement::is_given_up(reports, id) => {}
            Err(error) => {
                examination.add(Kind::Unreachable, Some(id), &[("node", &id), ("error", error)]);
            }
        }
    }
    if reports.values().flatten().any(|report| report.has_own_password) {
        examination.add(Kind::OwnPassword, None, &[]);
    }
    examination.check_elections(reports);
    examination.check_hot_keys(&workload);
    let of_partitions = partitions::examine(reports, &statuses, &workload, language);
    examination.check_slow_requests(workload);

    let mut findings = examination.findings;
    findings.extend(of_partitions);
    findings.extend(placement::examine(reports, language));
    findings.extend(replicas::examine(&statuses, language));
    findings.extend(archives::examine(&statuses, language));
    findings.extend(crate::settings::examine(reports, language));
    findings.extend(sites::examine(&statuses, language));
    findings.extend(locks::examine(reports, language));
    findings.extend(tiers::examine(reports, &statuses, language));
    findings.sort_by_key(|finding| (Reverse(finding.severity), finding.kind));
    findings
}

/// Returns the findings about the certificates that kvctl has loaded, except those in `reports`.
/// Once they have expired, no node reports.
pub fn examine_own_certificates(tls: Option<&Tls>, reports: &Reports) -> Vec<Finding> {
    let mut examination = Examination::new(Language::English);
    for own in Certificate::both(tls).iter().flatten() {
        let is_reported =
            reports.values().flatten().any(|report| report.certificates.contains(own));
        if !is_reported {
            examination.check_certificate(None, own, wall_ms());
        }
    }
    examination.findings
}

/// Returns the share of a memory limit that is used, if it needs a warning. A limit of 0 is none.
pub(crate) fn high_percent(bytes: u64, bytes_max: u64) -> Option<u64> {
    (100 * bytes).checked_div(bytes_max).filter(|percent| *percent >= MEMORY_WARNING_PERCENT)
}

/// Returns a node's rejection of the caller's credentials, if no node has accepted them.
fn auth_failure(reports: &Reports) -> Option<&InspectError> {
    if reports.values().any(Result::is_ok) {
        return None;
    }
    let mut errors = reports.values().filter_map(|report| report.as_ref().err());
    errors.find(|error| error.is_auth_failure())
}

struct Examination {
    wording: Wording<Kind>,
    findings: Vec<Finding>,
}

impl Examination {
    fn new(language: Language) -> Self {
        let wording = Wording::parse(include_str!("advice.toml"), language);
        Self { wording, findings: Vec::new() }
    }

    fn add(&mut self, kind: Kind, node_id: Option<u64>, values: Values) {
        self.findings.push(self.finding(kind, node_id, values));
    }

    fn finding(&self, kind: Kind, node_id: Option<u64>, values: Values) -> Finding {
        let severity = match kind {
            Kind::Refused | Kind::NoLeader | Kind::CertificateExpired | Kind::DiskFull => {
                Severity::Critical
            }
            _ => Severity::Warning,
        };
        let Texts { problem, remedy } = self.wording.texts(&kind, values);
        Finding { kind, severity, node_id, at_ms: None, problem, remedy }
    }

    fn check_node(
        &mut self,
        id: u64,
        report: &Report,
        status: &NodeStatus,
        leader: Option<&NodeStatus>,
    ) {
        for certificate in &report.certificates {
            self.check_certificate(Some(id), certificate, report.now_ms);
        }
        // The text of each of these findings has the placeholder `{node}`.
        let mut add = |kind, own_values: Values| {
            let mut values = own_values.to_vec();
            values.push(("node", &id));
            self.add(kind, Some(id), &values);
        };
        if status.raft.as_ref().is_some_and(|raft| raft.disk_full) {
            add(Kind::DiskFull, &[]);
        } else if let Some(free_bytes) = report.disk_free_bytes
            && free_bytes < DISK_FREE_BYTES_MIN + status.store_bytes
        {
            add(Kind::DiskLow, &[("free_mib", &(free_bytes >> 20))]);
        }
        // `sites.rs` judges a standby node, by time: a distant one is always many entries behind.
        let is_standby = leader.and_then(|leader| leader.member(id)).is_some_and(|own| own.standby);
        if let Some(leader) = leader.and_then(|leader| leader.raft.as_ref())
            && !is_standby
        {
            // `replicas.rs` reports a node that refuses the others.
            if status.leader().is_none() && status.refused_nodes.is_empty() {
                add(Kind::Isolated, &[]);
            }
            let applied = status.raft.as_ref().map_or(0, |raft| raft.applied);
            let lag = leader.commit.saturating_sub(applied);
            if lag > LAG_ENTRIES_MAX {
                add(Kind::Lag, &[("entries", &lag)]);
            }
        }
        if status.damaged_files > 0 {
            add(Kind::DamagedFiles, &[("count", &status.damaged_files)]);
        }
        // `partitions.rs` has other remedies.
        if report.partitions.is_none()
            && let Some(percent) = high_percent(status.store_bytes, report.memory_bytes_max)
        {
            add(Kind::Memory, &[("percent", &percent)]);
        }
        for key in &report.transitional_keys {
            add(Kind::Transition, &[("key", key)]);
        }
        if status.clock_is_off {
            add(Kind::Clock, &[("offset_ms", &status.clock_offset_ms.unsigned_abs())]);
        }
    }

    /// Without a node, the certificate is kvctl's.
    fn check_certificate(&mut self, node_id: Option<u64>, certificate: &Certificate, now_ms: u64) {
        let Some(left) = certificate.expires_soon(now_ms) else { return };
        let owner = match (node_id, self.wording.language) {
            (Some(id), Language::English) => format!("node {id}"),
            (Some(id), Language::Chinese) => format!("节点 {id}"),
            (None, _) => "kvctl".into(),
        };
        let kind = if left.is_zero() { Kind::CertificateExpired } else { Kind::CertificateExpires };
        let values: Values = &[("owner", &owner), ("key", &certificate.key), ("days", &days(left))];
        self.add(kind, node_id, values);
    }

    fn check_elections(&mut self, reports: &Reports) {
        // Every node sees the same changes, so they are not added up.
        let changes = reports.values().flatten().map(|report| report.workload.leader_changes).max();
        if let Some(changes) = changes
            && changes > LEADER_CHANGES_MAX
        {
            self.add(Kind::Elections, None, &[("count", &changes)]);
        }
    }

    fn check_outages(&mut self, reports: &Reports) {
        let records: Vec<_> =
            reports.values().flatten().filter_map(|report| report.record.as_ref()).collect();
        // In the records of a minority, a restart of these nodes looks like an outage.
        if 2 * records.len() <= reports.len() {
            return;
        }
        let Some(cluster) = Availability::of_records(&records) else { return };
        if cluster.unavailable_ms < UNAVAILABLE_MS_MIN {
            return;
        }
        let seconds = format!("{:.1}", cluster.unavailable_ms as f64 / 1000.0);
        let outages = &cluster.outages;
        let longest = outages.iter().max_by_key(|outage| outage.length_ms());
        self.findings.push(Finding {
            at_ms: longest.map(|outage| outage.start_ms),
            ..self.finding(Kind::Outage, None, &[("seconds", &seconds), ("count", &outages.len())])
        });
    }

    fn check_hot_keys(&mut self, workload: &Workload) {
        let commands_min = HOT_KEY_COMMANDS_MIN.max(workload.commands / 3);
        for (key, &commands) in &workload.by_key {
            if commands >= commands_min {
                // The count of a key is an estimate, and may exceed the total.
                let percent = 100 * commands / workload.commands.max(commands);
                self.add(Kind::HotKey, None, &[("key", key), ("percent", &percent)]);
            }
        }
    }

    /// Adds one finding for each cause that matters.
    fn check_slow_requests(&mut self, Workload { commands, mut slow, .. }: Workload) {
        slow.sort_by_key(|slow| (slow.cause, Reverse(slow.took_us)));
        for same_cause in slow.chunk_by(|a, b| a.cause == b.cause) {
            let SlowRequests { cause, command, key, client, took_us, end_ms, .. } = &same_cause[0];
            let took_ms = took_us / 1000;
            let count: u64 = same_cause.iter().map(|slow| slow.count).sum();
            let threshold = SlowThreshold::of(*cause, commands);
            if count < threshold.count && took_ms < threshold.took_ms {
                continue;
            }
            let request = format!("{} {key}", command.to_uppercase());
            let values: Values = &[
                ("count", &count),
                ("took_ms", &took_ms),
                ("request", &request.trim_end()),
                ("client", client),
            ];
            self.findings
                .push(Finding { at_ms: Some(*end_ms), ..self.finding(*cause, None, values) });
        }
    }
}

/// The slow requests of one cause matter if there are this many, or if one takes this long.
struct SlowThreshold {
    count: u64,
    took_ms: u64,
}

impl SlowThreshold {
    fn of(cause: Kind, all_commands: u64) -> Self {
        match cause {
            // The client can avoid these.
            Kind::Keys | Kind::LargeValue | Kind::LargeCollection | Kind::Script => {
                Self { count: 3, took_ms: 100 }
            }
            // Every disk and network has a few slow moments.
            _ => Self { count: (all_commands / 100).max(10), took_ms: 500 },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use squall_api::partitions::Partition;
    use squall_rpc::{CloseReason, RpcError};

    use super::*;
    use crate::{PartitionsReport, Record, Service, Span};

    fn slow(cause: Kind, count: u64) -> SlowRequests {
        let [command, key, client] = ["set", "{3}", "shop"].map(String::from);
        SlowRequests { cause, command, count, took_us: 20_000, end_ms: 1, key, client }
    }

    fn leader(workload: Workload) -> Report {
        let status = json!({
            "role": "leader", "term": 1, "leader": 1, "commit": 50_000, "applied": 50_000,
        });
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
    fn standby_may_be_many_entries_behind() {
        for (standby, expected) in [(true, 0), (false, 1)] {
            let mut leader = leader(Workload::default());
            leader.status["members"] = json!([{ "node_id": 2, "standby": standby }]);
            let learner = Report { status: json!({ "term": 1, "leader": 1 }), ..Report::default() };
            let reports = [(1, Ok(leader)), (2, Ok(learner))];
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
            "term": 1, "disk_full": true, "damaged_files": 1, "store_bytes": 95,
            "clock_is_off": true, "archives": [{ "state": "silent" }],
        });
        let certificate = |expires_at_ms| Certificate { key: "tls_key".into(), expires_at_ms };
        let certificates = [0, 1, u64::MAX].map(certificate).into();
        let mut recorded = Report { record: restarted(), ..Report::default() };
        let mut busy =
            Report { transitional_keys: vec!["tls_mode".into()], has_own_password: true, ..busy };
        busy.partitions =
            Some(PartitionsReport { split_stage_ms: Some(u64::MAX), ..Default::default() });
        let view = json!({
            "partition": Partition::UNSPLIT, "keys": 0, "bytes": 0, "revision": 0,
            "replicas_wanted": 3, "replicas_up": 2, "seats": [],
        });
        let lost = json!({
            "id": 4, "state": "lost", "is_draining": false, "votes_in_root": false,
            "is_standby": false, "weight": 100, "replicas": 0, "leaders": 0, "bytes": 0,
        });
        let overview = json!({ "nodes": [lost], "partitions": [view], "stalled_seconds": 999 });
        busy.overview = serde_json::from_value(overview).unwrap();
        busy.settings.insert("replicas".into(), 5);
        recorded.settings.insert("replicas".into(), 3);
        busy.status["tiers"] = json!({});
        busy.workload.tiers.misses = 1_000_000;
        busy.status["read_only"] = json!(true);
        busy.status["members"] = json!([
            { "peer_role": "voter", "site": "east" },
            { "peer_role": "voter", "site": "west" },
            { "node_id": 3, "peer_role": "learner", "standby": true, "lag_ms": 60_000 },
        ]);
        let refused = Reports::from([(1, Err(RpcError::NotSent(CloseReason::Tls).into()))]);
        let reports = Reports::from([
            (1, Ok(Report { disk_free_bytes: Some(5), record: restarted(), certificates, ..busy })),
            (2, Ok(Report { status, memory_bytes_max: 100, ..recorded })),
            (3, Err(InspectError::UnknownAddress)),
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
