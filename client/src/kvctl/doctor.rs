//! Prints the findings about a cluster, and reports the worst as the exit code.

use std::cmp::Reverse;
use std::process::ExitCode;

use serde_json::json;
use squall_health::{
    HISTORY_MS, InspectRequest, Language, Severity, Window, examine, examine_own_certificates,
};

use super::Cluster;
use super::availability::utc;
use super::output::say;

#[derive(clap::Args)]
#[command(after_help = "Exit codes: 0 no findings; 1 warnings; 2 critical findings, or failed.")]
pub struct Doctor {
    /// Examine the requests of this period, up to 1h.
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
        if cluster.json {
            say!("{:#}", json!({ "findings": findings }));
        } else if findings.is_empty() {
            say!(
                "The cluster is healthy: all members respond, and the last {since} show no problem."
            );
        } else {
            for finding in &findings {
                let label =
                    if finding.severity == Severity::Critical { "critical" } else { "warning" };
                let at =
                    finding.at_ms.map(|at_ms| format!(" At {}.", utc(at_ms))).unwrap_or_default();
                say!("{label:<9}{}{at}\n{:9}{}", finding.problem, "", finding.remedy);
            }
        }
        Ok(findings.iter().map(|finding| finding.severity as u8).max().unwrap_or(0).into())
    }
}
