//! `kvctl trace`: follows one write from this client to every node's disk.

use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use squall_client::Reply;
use squall_client::config::NodeConfig;
use squall_client::http::StatusError;
use squall_client::latency::Stage;

use crate::cli::output::{
    Column, OutputFormat, Table, reply_json, reply_text, say, warn_about_node,
};
use crate::cli::{Cluster, Command, CommandKind, FAILED};

/// How long to poll followers that have not applied the write yet.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const EVENTS: Table<3> =
    Table([Column::right("µs", 10), Column::left("where", 8).gap(2), Column::last("what")]);

#[derive(clap::Args)]
pub struct Trace {
    /// A write command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// What is known about the write. Times are Unix times by this machine's clock.
struct Timeline {
    id: NonZeroU64,
    reply: Reply,
    sent_us: i64,
    events: Vec<Event>,
    /// The largest uncertainty of an event's time; `None` if all clocks agree with this one.
    clock_error_us: Option<i64>,
}

struct Event {
    at_us: i64,
    /// `None` for this client.
    node: Option<u64>,
    what: String,
}

/// The admin port's `/trace`. Times are Unix times by the node's clock.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TracePage {
    now_us: Option<i64>,
    /// The write's log entry; `None` until the node has applied it.
    index: Option<u64>,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
struct Step {
    step: String,
    at_us: i64,
}

/// How far a node's clock is ahead of this machine's.
struct ClockOffset {
    offset_us: i64,
    /// The true offset differs from `offset_us` by at most this much.
    error_us: i64,
}

impl Trace {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let command: Command = self.command.into_iter().map(Bytes::from).collect();
        let found = cluster.server.find_command(&command);
        let (name, kind) = found.map_err(|reply| anyhow!("{}", reply_text(&reply)))?;
        ensure!(kind == CommandKind::Write, "'{name}' writes nothing, so it leaves no trace");

        let mut timeline = Timeline::of_write(cluster, command)?;
        timeline.add_nodes(cluster);
        match cluster.format {
            OutputFormat::Text => timeline.print(),
            OutputFormat::Json => say!("{:#}", timeline.to_json()),
        }
        Ok(if timeline.reply.is_error() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }
}

impl Timeline {
    /// Executes the write, and records this client's events.
    fn of_write(cluster: &Cluster, command: Command) -> Result<Self> {
        let kv_client = cluster.kv_client()?;
        // Connect and open the session first, outside the measurement.
        kv_client.write_batch(Vec::new(), None)?;
        let id = NonZeroU64::new(fastrand::u64(1..)).expect("the range starts at 1");
        let sent_us = now_us();
        let mut replies = kv_client.write_batch(vec![command], Some(id))?;
        let reply = replies.pop().context("the cluster did not answer")?;
        let returned_us = now_us();
        let events = vec![
            Event { at_us: sent_us, node: None, what: "sent".into() },
            Event { at_us: returned_us, node: None, what: "has the reply".into() },
        ];
        Ok(Self { id, reply, sent_us, events, clock_error_us: None })
    }

    /// Adds the events of every member, and sorts all by time.
    fn add_nodes(&mut self, cluster: &Cluster) {
        let deadline = Instant::now() + POLL_TIMEOUT;
        let mut has_log_entry = false;
        for node in cluster.members() {
            match poll_node(cluster, &node, self.id, deadline) {
                Ok((page, clock)) => {
                    has_log_entry |= page.index.is_some();
                    self.add_steps(node.id, page.steps, &clock);
                }
                Err(error) => warn_about_node(node.id, &error),
            }
        }
        if !has_log_entry {
            eprintln!(
                "kvctl: only the leader has traced the command; followers trace once every member \
                 has feature level 2"
            );
        }
        self.events.sort_by_key(|event| event.at_us);
    }

    fn add_steps(&mut self, node_id: u64, steps: Vec<Step>, clock: &ClockOffset) {
        // An offset within the measurement error most likely means the same machine.
        let offset_us = if clock.offset_us.abs() <= clock.error_us { 0 } else { clock.offset_us };
        if offset_us != 0 {
            self.clock_error_us = self.clock_error_us.max(Some(clock.error_us));
        }
        for Step { step, at_us } in steps {
            let stage = Stage::ALL.into_iter().find(|stage| stage.step() == step);
            let what = stage.map_or(step, |stage| stage.description().into());
            self.events.push(Event { at_us: at_us - offset_us, node: Some(node_id), what });
        }
    }

    fn to_json(&self) -> Value {
        let events = self.events.iter().map(|Event { at_us, node, what }| {
            json!({ "us": at_us - self.sent_us, "node_id": node, "what": what })
        });
        json!({
            "trace": format!("{:016x}", self.id),
            "reply": reply_json(&self.reply),
            "events": events.collect::<Value>(),
        })
    }

    fn print(&self) {
        say!("{}\n\ntrace {:016x}", reply_text(&self.reply), self.id);
        say!("{}", EVENTS.partial_row(&[&"µs"]));
        for Event { at_us, node, what } in &self.events {
            let place = node.map_or_else(|| "client".to_owned(), |id| format!("node {id}"));
            say!("{}", EVENTS.row([&(at_us - self.sent_us), &place, what]));
        }
        if let Some(error_us) = self.clock_error_us {
            say!(
                "\nThe machines' clocks differ; times of other machines are right to about \
                 {error_us} µs."
            );
        }
    }
}

/// Requests a node's part of a trace until the node has applied the write, or up to `deadline`.
fn poll_node(
    cluster: &Cluster,
    node: &NodeConfig,
    id: NonZeroU64,
    deadline: Instant,
) -> Result<(TracePage, ClockOffset), StatusError> {
    let path = format!("/trace?id={id:x}");
    loop {
        let requested_us = now_us();
        let page = cluster.get_json(node, &path)?;
        let responded_us = now_us();
        let page = TracePage::deserialize(page).unwrap_or_default();
        if page.index.is_some() || Instant::now() >= deadline {
            // The node read its clock between request and response.
            let midpoint_us = (requested_us + responded_us) / 2;
            let clock = ClockOffset {
                offset_us: page.now_us.unwrap_or(requested_us) - midpoint_us,
                error_us: (responded_us - requested_us) / 2,
            };
            return Ok((page, clock));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn now_us() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64)
}
