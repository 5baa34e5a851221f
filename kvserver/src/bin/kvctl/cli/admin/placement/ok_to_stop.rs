//! `kvctl node ok-to-stop`: waits until every group can do without some nodes.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use squall_api::partitions::Survey;

use crate::cli::output::Progress;
use crate::cli::{Cluster, NOT_DONE};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub const HELP: &str = "\
The answer is yes if the root group and every partition keep a quorum of replicas that respond and
have caught up, and none of them is changing its members. The command changes nothing, so stop one
node at a time, or name all that you stop together. For example, in a rolling restart:

  for id in 1 2 3; do kvctl node ok-to-stop $id && ssh node$id systemctl restart squall; done

--timeout does not limit the wait while a replica is catching up.
Exit codes: 0 yes; 1 no, and nothing has advanced for --timeout seconds; 2 failed.";

pub fn run(cluster: &Cluster, ids: &[u64]) -> Result<ExitCode> {
    let (mut admin, line) = (cluster.admin(), Progress::interruptible(cluster.format)?);
    let (mut advanced_at, mut progress) = (Instant::now(), Vec::new());
    let objections = loop {
        let reports = admin.partition_reports()?;
        let survey = Survey::of(reports.values());
        let members = survey.members();
        for id in ids {
            ensure!(members.contains(id), "node {id} is not a member; see `kvctl node list`");
        }
        let groups = survey.redundancies();
        let objections = Vec::from_iter(groups.iter().filter_map(|it| it.objection_to_stop(ids)));
        let earlier =
            std::mem::replace(&mut progress, groups.iter().map(|it| it.progress).collect());
        if earlier != progress {
            advanced_at = Instant::now();
        }
        match objections.first() {
            Some(first) if advanced_at.elapsed() < cluster.timeout => {
                line.show(format_args!("waiting: {first}"))?;
            }
            _ => break objections,
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let nodes = super::name_nodes(ids);
    let text = match &objections[..] {
        [] => format!("Yes: every partition keeps its quorum without {nodes}."),
        all => format!("No: without {nodes}, {}.", all.join("; ")),
    };
    let json = json!({ "nodes": ids, "is_ok": objections.is_empty(), "objections": objections });
    line.report(json, format_args!("{text}"));
    Ok(if objections.is_empty() { ExitCode::SUCCESS } else { NOT_DONE.into() })
}
