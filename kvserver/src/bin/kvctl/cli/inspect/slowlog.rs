//! `kvctl slowlog`: merges the slow logs of all nodes.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use anyhow::{Context, bail};
use serde_json::{Value, json};
use squall_client::Reply;
use squall_client::config::NodeConfig;

use crate::cli::output::{Column, OutputFormat, Table, reply_text, say, warn_about_node};
use crate::cli::replies::{integer, text};
use crate::cli::{Cluster, FAILED};

const ENTRIES: Table<2> = Table([Column::right("time", 13), Column::last("request").gap(2)]);

#[derive(clap::Args)]
pub struct Slowlog {
    /// Show at most this many requests, the latest first.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Clear every node's slow log after reading it.
    #[arg(long)]
    reset: bool,
}

/// A slow request, and the node that received it.
struct Entry {
    node: u64,
    /// A Unix time.
    at_s: i64,
    took_us: i64,
    command: Vec<String>,
    client: String,
    stages: Vec<StageTime>,
}

struct StageTime {
    name: String,
    took_us: i64,
}

impl Slowlog {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let mut entries = Vec::new();
        let mut has_response = false;
        for node in cluster.members() {
            match self.fetch(cluster, &node) {
                Ok(found) => {
                    has_response = true;
                    entries.extend(found);
                }
                Err(error) => warn_about_node(node.id, error.as_ref()),
            }
        }
        entries.sort_by_key(|entry| Reverse(entry.at_s));
        entries.truncate(self.count as usize);
        match cluster.format {
            OutputFormat::Text if entries.is_empty() && has_response => {
                let threshold_ms = cluster.config.settings.slowlog_threshold_us as f64 / 1000.0;
                say!("No request took {threshold_ms} ms or longer.");
            }
            OutputFormat::Text => {
                let now_s = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() as i64);
                for entry in &entries {
                    entry.print(now_s);
                }
            }
            OutputFormat::Json => {
                say!("{:#}", entries.iter().map(Entry::to_json).collect::<Value>());
            }
        }
        Ok(if has_response { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }

    fn fetch(&self, cluster: &Cluster, node: &NodeConfig) -> anyhow::Result<Vec<Entry>> {
        let mut client = cluster.connect(node, cluster.timeout)?;
        let reply = client.call(&[b"SLOWLOG", b"GET", self.count.to_string().as_bytes()])?;
        let Reply::Array(found) = &reply else { bail!("{}", reply_text(&reply)) };
        let entries = found.iter().map(|entry| Entry::parse(node.id, entry)).collect::<Option<_>>();
        if self.reset {
            client.call(&[b"SLOWLOG", b"RESET"])?;
        }
        entries.context("the reply is not a slow log")
    }
}

impl Entry {
    fn parse(node: u64, reply: &Reply) -> Option<Self> {
        let Reply::Array(fields) = reply else { return None };
        let [_id, at_s, took_us, Reply::Array(command), client, _name, Reply::Array(stages)] =
            &fields[..]
        else {
            return None;
        };
        let (stages, _) = stages.as_chunks();
        let parse_stage = |[name, took_us]: &[Reply; 2]| {
            Some(StageTime { name: text(name)?, took_us: integer(took_us)? })
        };
        Some(Self {
            node,
            at_s: integer(at_s)?,
            took_us: integer(took_us)?,
            command: command.iter().map(text).collect::<Option<_>>()?,
            client: text(client)?,
            stages: stages.iter().map(parse_stage).collect::<Option<_>>()?,
        })
    }

    fn to_json(&self) -> Value {
        let stages: serde_json::Map<String, Value> =
            self.stages.iter().map(|stage| (stage.name.clone(), json!(stage.took_us))).collect();
        json!({
            "node_id": self.node,
            "at_s": self.at_s,
            "took_us": self.took_us,
            "command": self.command,
            "client": self.client,
            "stages_us": stages,
        })
    }

    /// Prints the request, and below it the time of each stage.
    fn print(&self, now_s: i64) {
        let ms = |us: i64| format!("{:.1}", us as f64 / 1000.0);
        let Self { node, client, .. } = self;
        let took = format!("{} ms", ms(self.took_us));
        let command = self.command.join(" ");
        let ago_s = now_s - self.at_s;
        let request = format!("{command}  (node {node}, client {client}, {ago_s} s ago)");
        say!("{}", ENTRIES.row([&took, &request]));

        let mut stages = ENTRIES.partial_row(&[&""]);
        for stage in &self.stages {
            stages += &format!("  {} {}", stage.name, ms(stage.took_us));
        }
        if !self.stages.is_empty() {
            say!("{stages}");
        }
    }
}
