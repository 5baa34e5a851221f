//! The connections on which an export receives the cluster's data, by the command `EXPORT`.

use std::io;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_client::config::NodeConfig;
use squall_client::{Reply, RespClient};

use super::{Setback, TIMEOUT_MIN};
use crate::cli::cluster::RoundRobin;
use crate::cli::replies::{self, Info, integer};
use crate::cli::{Cluster, Command};

/// The state of the cluster to which a reply to `EXPORT` leads.
pub struct View {
    /// With partitions, the sum of theirs.
    pub revision: u64,
    /// The argument with which `EXPORT RESUME` continues from it.
    pub position: String,
    /// The reply of `FUNCTION DUMP`.
    pub functions: Bytes,
    /// By database, with the expired keys that await a purge.
    pub keys: Vec<u64>,
}

pub struct Node {
    client: RespClient,
    /// The nodes with the partitions that this one lacks.
    others: Vec<Node>,
}

/// Turns the error reply to the command `name` into an error.
fn refusal(name: &str, text: &str) -> anyhow::Error {
    match text.split_once(' ').unwrap_or_default() {
        ("COMPACTED", reason) => Setback::Compacted(reason.into()).into(),
        ("CLUSTERDOWN" | "TRYAGAIN" | "UNCERTAIN" | "LOADING" | "BUSY", _) => {
            Setback::Cluster(io::Error::other(text.to_owned())).into()
        }
        _ => anyhow!("the cluster refuses {name}: {text}"),
    }
}

impl Node {
    /// Connects to the next node that is reachable.
    pub fn connect(cluster: &Cluster, nodes: &mut RoundRobin) -> Result<Self> {
        let client = nodes.connect(cluster, cluster.timeout.max(TIMEOUT_MIN));
        nodes.advance();
        Self::new(client)
    }

    /// Connects to nodes that each export some partitions.
    pub fn connect_to_all(
        cluster: &Cluster,
        shares: &[(&NodeConfig, Vec<GroupId>)],
    ) -> Result<Self> {
        let mut all = Vec::new();
        for (node, groups) in shares {
            let mut node = Self::new(cluster.connect(node, cluster.timeout.max(TIMEOUT_MIN)))?;
            if shares.len() > 1 {
                let groups = Vec::from_iter(groups.iter().map(ToString::to_string)).join(",");
                node.call(&["EXPORT", "GROUPS", &groups])
                    .context("no node has every partition, which needs the latest release")?;
            }
            all.push(node);
        }
        Ok(Self { client: all.pop().context("no node has a partition")?.client, others: all })
    }

    fn new(client: Result<RespClient>) -> Result<Self> {
        let failed = |error| Setback::Cluster(io::Error::other(format!("{error:#}")));
        Ok(Self { client: client.map_err(failed)?, others: Vec::new() })
    }

    /// Prefers a follower: it has less work, and its views outlast a change of the leader.
    pub fn connect_to_follower(cluster: &Cluster, nodes: &mut RoundRobin) -> Result<Self> {
        let mut node = Self::connect(cluster, nodes)?;
        if node.info()?.field("raft_role") == Some("leader") {
            return Self::connect(cluster, nodes);
        }
        Ok(node)
    }

    fn send(&mut self, command: &[&str]) -> Result<()> {
        self.client.push(&Vec::from_iter(command.iter().map(|word| word.as_bytes())));
        Ok(self.client.flush().map_err(Setback::Cluster)?)
    }

    fn receive(&mut self, name: &str) -> Result<Reply> {
        match self.client.receive().map_err(Setback::Cluster)? {
            Reply::Error(text) => Err(refusal(name, &text)),
            reply => Ok(reply),
        }
    }

    /// Sends a command and waits for its reply. An error reply is a failure.
    pub fn call(&mut self, command: &[&str]) -> Result<Reply> {
        self.send(command)?;
        self.receive(command[0])
    }

    pub fn info(&mut self) -> Result<Info> {
        Info::from_reply(&self.call(&["INFO"])?).context("the cluster's INFO is not text")
    }

    /// Returns `None` if the node lacks the setting.
    pub fn setting(&mut self, name: &str) -> Result<Option<String>> {
        let Reply::Array(pair) = self.call(&["CONFIG", "GET", name])? else { return Ok(None) };
        Ok(pair.get(1).and_then(replies::text))
    }

    /// Runs a subcommand of `EXPORT`, and passes each array before its reply to `visit`.
    pub fn export(
        &mut self,
        arguments: &[&str],
        mut visit: impl FnMut(Command) -> Result<()>,
    ) -> Result<View> {
        let mut view = self.export_own(arguments, &mut visit)?;
        for other in &mut self.others {
            let part = other.export_own(arguments, &mut visit)?;
            view.revision = view.revision.saturating_add(part.revision);
            view.position = format!("{},{}", view.position, part.position);
            view.keys.iter_mut().zip(part.keys).for_each(|(sum, keys)| *sum += keys);
        }
        Ok(view)
    }

    fn export_own(
        &mut self,
        arguments: &[&str],
        visit: &mut dyn FnMut(Command) -> Result<()>,
    ) -> Result<View> {
        const UNKNOWN_FORM: &str = "the cluster's reply to EXPORT has an unknown form";
        self.send(&[&["EXPORT"], arguments].concat())?;
        loop {
            let Reply::Array(items) = self.receive("EXPORT")? else { bail!(UNKNOWN_FORM) };
            if let [
                Reply::Integer(revision),
                Reply::Bulk(functions),
                Reply::Array(keys),
                rest @ ..,
            ] = &items[..]
            {
                return Ok(View {
                    revision: revision.unsigned_abs(),
                    position: rest.first().and_then(replies::text).unwrap_or(revision.to_string()),
                    functions: functions.clone(),
                    keys: keys.iter().filter_map(integer).map(i64::unsigned_abs).collect(),
                });
            }
            let word = |item| if let Reply::Bulk(word) = item { Some(word) } else { None };
            let words: Option<Command> = items.into_iter().map(word).collect();
            visit(words.filter(|words| words.len() >= 2).context(UNKNOWN_FORM)?)?;
        }
    }
}
