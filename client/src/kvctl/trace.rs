//! Traces one write from this client to every node's disk.

use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use serde_json::{Value, json};

use super::output::{reply_json, reply_text, say};
use super::{Cluster, CommandKind, FAILED};
use crate::latency::Stage;

/// How long to poll followers that have not applied the write yet.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(clap::Args)]
pub struct Trace {
    /// A write command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// An event, timed by this machine's clock.
struct Event {
    at_us: i64,
    node: Option<u64>,
    what: String,
}

impl Trace {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let command: Vec<Bytes> = self.command.into_iter().map(Bytes::from).collect();
        let found = cluster.server.find_command(&command);
        let (name, kind) = found.map_err(|reply| anyhow::anyhow!("{}", reply_text(&reply)))?;
        anyhow::ensure!(
            kind == CommandKind::Write,
            "'{name}' writes nothing, so it leaves no trace"
        );
        let kv_client = cluster.kv_client()?;
        // Connect and open the session first, outside the measurement.
        kv_client.execute(Vec::new(), false)?;
        let id = NonZeroU64::new(fastrand::u64(1..)).expect("from 1");
        let sent_us = now_us();
        let reply = kv_client.execute_traced(vec![command], false, Some(id))?.pop();
        let returned_us = now_us();
        let reply = reply.ok_or_else(|| anyhow::anyhow!("the cluster did not answer"))?;

        let event = |at_us, what: &str| Event { at_us, node: None, what: what.into() };
        let mut events = vec![event(sent_us, "sent"), event(returned_us, "has the reply")];
        let mut clock_errors_us = Vec::new();
        let mut is_followed = false;
        let asked_since = Instant::now();
        for node in cluster.members() {
            let path = format!("/trace?id={id:x}");
            let (found, clock) = loop {
                let asked_us = now_us();
                match cluster.get_json(&node, &path) {
                    Ok(found) => {
                        let answered_us = now_us();
                        if found["index"].is_null() && asked_since.elapsed() < TIMEOUT {
                            std::thread::sleep(POLL_INTERVAL);
                            continue;
                        }
                        // The node read its clock between request and response.
                        let theirs = found["now_us"].as_i64().unwrap_or(asked_us);
                        let apart_us = theirs - (asked_us + answered_us) / 2;
                        break (found, (apart_us, (answered_us - asked_us) / 2));
                    }
                    Err(error) => {
                        let error = crate::explain(&error);
                        eprintln!("kvctl: node {}: {error}", node.id);
                        break (Value::Null, (0, 0));
                    }
                }
            };
            is_followed |= found["index"].is_u64();
            let (apart_us, error_us) = clock;
            // An offset within the measurement error most likely means the same machine.
            let apart_us = if apart_us.abs() <= error_us { 0 } else { apart_us };
            clock_errors_us.extend((apart_us != 0).then_some(error_us));
            for step in found["steps"].as_array().into_iter().flatten() {
                let at_us = step["at_us"].as_i64().unwrap_or(0) - apart_us;
                let step = step["step"].as_str().unwrap_or_default();
                let stage = Stage::ALL.into_iter().find(|stage| stage.step() == step);
                let what = stage.map_or(step, |stage| stage.description()).into();
                events.push(Event { at_us, node: Some(node.id), what });
            }
        }
        if !is_followed {
            eprintln!(
                "kvctl: only its leader has traced it; the others do so from feature level 2 on, \
                 which every member must have"
            );
        }
        events.sort_by_key(|event| event.at_us);
        if cluster.json {
            let event = |Event { at_us, node, what }| {
                let us = at_us - sent_us;
                json!({ "us": us, "node_id": node, "what": what })
            };
            let events: Value = events.into_iter().map(event).collect();
            let (id, reply) = (format!("{id:016x}"), reply_json(&reply));
            say!("{:#}", json!({ "trace": id, "reply": reply, "events": events }));
        } else {
            say!("{}\n\ntrace {id:016x}\n{:>10}", reply_text(&reply), "µs");
            for Event { at_us, node, what } in &events {
                let who = node.map_or_else(|| "client".to_owned(), |id| format!("node {id}"));
                say!("{:>10}  {who:<8} {what}", at_us - sent_us);
            }
            if let Some(error_us) = clock_errors_us.iter().max() {
                say!(
                    "\nThe machines' clocks differ; times of other machines are right to about \
                     {error_us} µs."
                );
            }
        }
        Ok(if reply.is_error() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }
}

fn now_us() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64)
}
