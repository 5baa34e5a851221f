//! The slow requests of all nodes.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail};
use serde_json::{Value, json};

use super::output::{reply_text, say};
use super::{Cluster, FAILED};
use crate::Reply;
use crate::config::NodeConfig;

#[derive(clap::Args)]
pub struct Slowlog {
    /// Show at most this many, the latest first.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Clear every node's slow log after reading it.
    #[arg(long)]
    reset: bool,
}

/// A slow request, and the node that received it.
struct Entry {
    node: u64,
    at_s: i64,
    took_us: i64,
    command: Vec<String>,
    client: String,
    stages: Vec<(String, i64)>,
}

impl Slowlog {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut entries = Vec::new();
        let mut answered = 0;
        for node in cluster.members() {
            match self.fetch(cluster, &node) {
                Ok(found) => {
                    answered += 1;
                    entries.extend(found);
                }
                Err(error) => {
                    eprintln!("kvctl: node {}: {}", node.id, crate::explain(error.as_ref()))
                }
            }
        }
        entries.sort_by_key(|entry| -entry.at_s);
        entries.truncate(self.count as usize);
        if cluster.json {
            say!("{:#}", entries.iter().map(Entry::to_json).collect::<Value>());
        } else if entries.is_empty() && answered > 0 {
            say!(
                "No request took {} ms or longer.",
                cluster.config.settings.slowlog_threshold_us as f64 / 1000.0
            );
        } else {
            let now_s = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() as i64);
            entries.iter().for_each(|entry| say!("{}", entry.to_text(now_s)));
        }
        Ok(if answered == 0 { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }

    fn fetch(&self, cluster: &Cluster, node: &NodeConfig) -> anyhow::Result<Vec<Entry>> {
        let mut client = cluster.connect(node, Duration::ZERO)?;
        let reply = client.call(&[b"SLOWLOG", b"GET", self.count.to_string().as_bytes()])?;
        let Reply::Array(found) = &reply else { bail!("{}", reply_text(&reply)) };
        let entries = found.iter().map(|entry| Entry::read(node.id, entry)).collect::<Option<_>>();
        if self.reset {
            client.call(&[b"SLOWLOG", b"RESET"])?;
        }
        entries.context("the reply is not a slow log")
    }
}

fn text(reply: &Reply) -> Option<String> {
    let Reply::Bulk(bytes) = reply else { return None };
    Some(String::from_utf8_lossy(bytes).into_owned())
}

fn integer(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply { Some(*number) } else { None }
}

impl Entry {
    fn read(node: u64, reply: &Reply) -> Option<Self> {
        let Reply::Array(fields) = reply else { return None };
        let [_, at_s, took_us, Reply::Array(command), client, _, Reply::Array(stages)] =
            &fields[..]
        else {
            return None;
        };
        Some(Self {
            node,
            at_s: integer(at_s)?,
            took_us: integer(took_us)?,
            command: command.iter().map(text).collect::<Option<_>>()?,
            client: text(client)?,
            stages: stages
                .chunks_exact(2)
                .map(|pair| Some((text(&pair[0])?, integer(&pair[1])?)))
                .collect::<Option<_>>()?,
        })
    }

    fn to_json(&self) -> Value {
        let stages: serde_json::Map<String, Value> =
            self.stages.iter().map(|(stage, us)| (stage.clone(), json!(us))).collect();
        json!({
            "node_id": self.node,
            "at_s": self.at_s,
            "took_us": self.took_us,
            "command": self.command,
            "client": self.client,
            "stages_us": stages,
        })
    }

    fn to_text(&self, now_s: i64) -> String {
        let ms = |us: i64| us as f64 / 1000.0;
        let Self { node, client, .. } = self;
        let (ago_s, took, command) = (now_s - self.at_s, ms(self.took_us), self.command.join(" "));
        let stages: String =
            self.stages.iter().map(|(stage, us)| format!("  {stage} {:.1}", ms(*us))).collect();
        format!(
            "{took:>10.1} ms  {command}  (node {node}, client {client}, {ago_s} s ago)\n\
             {:>13}{stages}",
            ""
        )
    }
}
