//! `kvctl doctor`: prints the findings about a cluster, and reports the worst as the exit code.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use serde_json::json;
use squall_client::status::{ArchiveState, ArchiveStatus};
use squall_health::{
    Finding, HISTORY_MS, InspectRequest, Language, Report, Severity, Window, describe_archive,
    describe_tiers, examine, examine_own_certificates, latest_archives,
};

use crate::cli::Cluster;
use crate::cli::output::{Column, OutputFormat, Table, say, utc};

const FINDINGS: Table<2> = Table([Column::left("severity", 8), Column::last("text")]);

#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 no findings; 1 warnings; 2 critical findings, or failed.")]
pub struct Doctor {
    /// How far back to examine requests, at most 1h.
    #[arg(long, value_name = "PERIOD", default_value = "15m")]
    since: humantime::Duration,
}

impl Doctor {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let Self { since } = self;
        anyhow::ensure!(
            since.as_millis() <= HISTORY_MS.into(),
            "nodes keep 1h of history, not {since}"
        );
        let window = Window { length_ms: since.as_millis() as u64, ..Window::default() };
        let reports = cluster.admin().inspect(&InspectRequest::Report(window));
        let mut findings = examine(&reports, Language::English);
        findings.extend(examine_own_certificates(cluster.config.settings.tls.as_ref(), &reports));
        findings.sort_by_key(|finding| (Reverse(finding.severity), finding.kind));
        let statuses = Vec::from_iter(reports.values().flatten().map(Report::node_status));
        let archives = latest_archives(&statuses);
        let tiers = statuses.iter().filter_map(|status| Some((status.node_id, status.tiers?)));
        let tiers = BTreeMap::from_iter(tiers);
        match cluster.format {
            OutputFormat::Text => {
                if findings.is_empty() {
                    say!(
                        "The cluster is healthy: all members respond, and the last {since} show \
                        no problem."
                    );
                }
                findings.iter().for_each(print_finding);
                print_healthy_archives(&archives);
                for (id, tiers) in &tiers {
                    say!("{}", describe_tiers(*id, tiers));
                }
            }
            OutputFormat::Json => {
                say!("{:#}", json!({ "findings": findings, "archives": archives, "tiers": tiers }));
            }
        }
        let worst = findings.iter().map(|finding| finding.severity).max();
        Ok(worst.map_or(ExitCode::SUCCESS, |severity| ExitCode::from(severity as u8)))
    }
}

fn print_finding(finding: &Finding) {
    let severity = if finding.severity == Severity::Critical { "critical" } else { "warning" };
    let problem = match finding.at_ms {
        Some(at_ms) => format!("{} At {}.", finding.problem, utc(at_ms)),
        None => finding.problem.clone(),
    };
    say!("{}", FINDINGS.row([&severity, &problem]));
    say!("{}", FINDINGS.row([&"", &finding.remedy]));
}

/// The findings have the age of the others.
fn print_healthy_archives(archives: &[ArchiveStatus]) {
    for archive in archives {
        if matches!(archive.state, ArchiveState::Current | ArchiveState::Starting) {
            say!("{}", describe_archive(archive, Language::English));
        }
    }
}
