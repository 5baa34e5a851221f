//! The subcommands that show and direct the balancer. They only change the layout and watch it:
//! the cluster carries out each change by itself, so an interruption loses nothing.

mod add;
mod balance;
mod moves;
mod nodes;
mod ok_to_stop;
mod remove;
pub mod wait;
mod watch;

use std::fmt::Display;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::json;
use squall_api::partitions::{Operation, Overview};

pub use self::add::until_caught_up;
pub use self::balance::{Balance, HELP as BALANCE_HELP, print_plan};
pub use self::moves::{HELP as MOVE_HELP, Move, describe_change, parse_group};
pub use self::nodes::{HELP as NODE_HELP, Node};
pub use self::wait::{redundancy, until_whole};
pub use self::watch::Watch;
use crate::cli::output::{OutputFormat, say};
use crate::cli::{Cluster, FAILED};

const NO_BALANCER: &str = "the root group has no leader, so the balancer does not run";

/// Has the root record a change, and prints `text` or the version of the layout.
pub fn operate(cluster: &Cluster, operation: Operation, text: impl Display) -> Result<ExitCode> {
    let version = cluster.admin().operate(operation)?;
    match cluster.format {
        OutputFormat::Text => say!("{text}"),
        OutputFormat::Json => say!("{}", json!({ "version": version })),
    }
    Ok(ExitCode::SUCCESS)
}

/// Such as `node 4`, or `nodes 4, 5`.
pub fn name_nodes(ids: &[u64]) -> String {
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", Vec::from_iter(ids.iter().map(u64::to_string)).join(", "))
}

/// Ends a subcommand that has printed an overview.
fn exit_code(overview: &Overview) -> ExitCode {
    if overview.balancer.is_some() {
        return ExitCode::SUCCESS;
    }
    eprintln!("kvctl: {NO_BALANCER}; this is the view of one node");
    FAILED.into()
}
