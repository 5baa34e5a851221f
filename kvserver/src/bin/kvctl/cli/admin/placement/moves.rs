//! `kvctl partition move`: moves one replica to a node of the operator's choice.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use serde_json::json;
use squall_api::partitions::{AssignmentState, GroupId, Operation, Overview, Transfer};

use super::operate;
use super::watch::{Watch, describe_move};
use crate::cli::Cluster;
use crate::cli::output::mib;

pub const HELP: &str = "\
The cluster rebalances replicas automatically. Move one by hand, for example, to keep two busy
partitions on different nodes.

  kvctl partition list                              shows the nodes of each partition
  kvctl partition move 3 --from 1 --to 4 --wait

The new node receives a copy, at a rate limited by the setting move_bytes_per_second. It replaces
the old node only once it has caught up; the old node then deletes its copy. Clients stay connected.
If the new node fails meanwhile, the cluster rolls the move back. It is safe to interrupt the
command, and to repeat it. `kvctl partition cancel 3` cancels the move.

The replica is then pinned: it moves again only if its node is drained or lost, or after
`kvctl partition unpin 3`.";

#[derive(Args)]
pub struct Move {
    /// The partition's number, as in `kvctl partition list`.
    #[arg(value_name = "PARTITION", value_parser = parse_group)]
    group: GroupId,
    /// The id of the node that holds the replica now.
    #[arg(long, value_name = "NODE")]
    from: u64,
    /// The id of the destination node, which must not hold a replica of this partition.
    #[arg(long, value_name = "NODE")]
    to: u64,
    /// Wait for the move to end, with no time limit, and show its progress.
    #[arg(long)]
    wait: bool,
}

pub fn parse_group(text: &str) -> Result<GroupId, String> {
    text.parse::<u8>().map_err(|error| error.to_string())?.try_into()
}

impl Move {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let Self { group, from, to, wait } = self;
        let operation = Operation::Move { group, from, to };
        if !wait {
            let text = format!(
                "Partition {group} is moving from node {from} to node {to}; `kvctl partition list` \
                 shows the progress."
            );
            return operate(cluster, operation, text);
        }
        let mut admin = cluster.admin();
        let version = admin.operate(operation)?;
        let mut watch = Watch::new(cluster, admin)?;
        let afterwards = "the cluster continues the move by itself; see `kvctl partition list`";
        watch.until(version, afterwards, |overview| self.examine(overview))?;
        watch.progress.report(
            json!({ "version": version, "moved": true }),
            format_args!("Partition {group} has moved from node {from} to node {to}."),
        );
        Ok(ExitCode::SUCCESS)
    }

    fn examine(&self, overview: &Overview) -> Result<ControlFlow<(), String>> {
        let Self { group, from, to, .. } = *self;
        let view = overview.partitions.iter().find(|view| view.partition.group == group);
        let view = view.with_context(|| {
            format!("partition {group} was split meanwhile; see `kvctl partition list`")
        })?;
        let state = |id| view.seats.iter().find(|seat| seat.node == id).map(|seat| seat.state);
        Ok(match (state(from), state(to)) {
            (_, None | Some(AssignmentState::Leaving)) => bail!(
                "the cluster has undone the move of partition {group} to node {to}; unless it was \
                 cancelled, `kvctl node list` shows whether that node is up, and its log whether \
                 its disk is full"
            ),
            (Some(AssignmentState::Leaving), _) | (_, Some(AssignmentState::Joining)) => {
                ControlFlow::Continue(describe_move(view))
            }
            _ => ControlFlow::Break(()),
        })
    }
}

/// Says how a node joins or leaves a partition, if it does.
pub fn describe_change(
    node: u64,
    state: AssignmentState,
    transfer: Option<Transfer>,
) -> Option<String> {
    Some(match (state, transfer) {
        (AssignmentState::Settled, _) => return None,
        (AssignmentState::Leaving, _) => format!("node {node} leaves"),
        (AssignmentState::Joining, None) => format!("node {node} joins"),
        (AssignmentState::Joining, Some(Transfer { sent_bytes, total_bytes, .. })) => {
            format!("node {node} joins ({} of {} MiB)", mib(sent_bytes), mib(total_bytes))
        }
    })
}
