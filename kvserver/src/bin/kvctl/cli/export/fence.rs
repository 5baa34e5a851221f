//! Stops the cluster's writes for a switch-over, and undoes that if the switch-over fails.
//!
//! A pause comes first: clients do not notice it if the switch-over fails. The result depends only
//! on the setting `read-only`. It is an entry of the log, and every write after that entry fails.

use std::time::Instant;

use anyhow::{Context, Result};

use super::node::Node;
use super::{OUTAGE_MAX, RETRY_PAUSE, Setback};
use crate::cli::Cluster;
use crate::cli::cluster::RoundRobin;

const SETTING: &str = "read-only";
pub const UNDO: &str = "CONFIG SET read-only no";
const NEEDS_UPGRADE: &str = "the export could not stop the writes; upgrade all members first";

#[derive(Default)]
pub struct Fence {
    /// The value of the setting before [`Fence::close`], until that is undone.
    value_before: Option<String>,
}

impl Fence {
    /// Fails before the copy if the switch-over would.
    pub fn check_possible(node: &mut Node) -> Result<()> {
        let value = node.setting(SETTING)?.context(NEEDS_UPGRADE)?;
        match node.call(&["CONFIG", "SET", SETTING, &value]) {
            Err(error) if !error.is::<Setback>() => Err(error.context(NEEDS_UPGRADE)),
            result => result.map(drop),
        }
    }

    pub fn is_closed(node: &mut Node) -> Result<bool> {
        Ok(node.setting(SETTING)?.is_some_and(|value| value == "yes"))
    }

    pub fn close(&mut self, cluster: &Cluster, node: &mut Node) -> Result<()> {
        self.value_before = Some(node.setting(SETTING)?.context(NEEDS_UPGRADE)?);
        node.call(&["CLIENT", "PAUSE", &cluster.timeout.as_millis().to_string(), "WRITE"])?;
        node.call(&["CONFIG", "SET", SETTING, "yes"]).map(drop)
    }

    /// Lets the delayed writes fail. Without this they do so when the pause ends.
    pub fn end_pause(node: &mut Node) {
        _ = node.call(&["CLIENT", "UNPAUSE"]);
    }

    /// Undoes [`Fence::close`] on a new connection: the old one may be the cause of the failure.
    pub fn reopen(&mut self, cluster: &Cluster, nodes: &mut RoundRobin) -> Result<()> {
        let Some(value) = self.value_before.take() else { return Ok(()) };
        let started = Instant::now();
        loop {
            let result = Node::connect(cluster, nodes).and_then(|mut node| {
                node.call(&["CONFIG", "SET", SETTING, &value])?;
                Self::end_pause(&mut node);
                Ok(())
            });
            match result {
                Err(error) if error.is::<Setback>() && started.elapsed() < OUTAGE_MAX => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                _ => {
                    return result.context(format!("the cluster may refuse writes until `{UNDO}`"));
                }
            }
        }
    }
}
