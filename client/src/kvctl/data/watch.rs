//! `kvctl watch`: prints changes as they happen.
//!
//! Revisions are the same on every node, so it fails over without losing or repeating a change.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::Reply;
use crate::kvctl::output::{OutputFormat, plain, quoted, reply_json, reply_text};
use crate::kvctl::remote::Connection;
use crate::kvctl::replies::{self, error_code};
use crate::kvctl::session::Session;

/// How long a node holds a request while there is no change.
const LONG_POLL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const PAGE_CHANGES_MAX: u64 = 1000;

#[derive(clap::Args)]
pub struct Watch {
    /// The key to watch; by default all keys.
    key: Option<String>,
    /// All keys that begin with this.
    #[arg(long, conflicts_with = "key")]
    prefix: Option<String>,
    /// Start after this revision; by default with the next change.
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Exit after this many changes.
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
}

/// The watch's position, which survives a change of the node.
struct Position {
    /// Every change up to this revision is printed.
    revision: i64,
    changes_left: u64,
}

/// Why the watch has left a node.
enum Ending {
    /// `--count` changes are printed.
    Complete,
    /// The node is unreachable or has no leader.
    Unavailable { cause: String },
}

impl Watch {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        let revision = self.first_revision(session)?;
        eprintln!("kvctl: watching from revision {revision} on; Ctrl-C ends");
        let mut position = Position { revision, changes_left: self.count.unwrap_or(u64::MAX) };
        while position.changes_left > 0 {
            let mut client = session.connect(session.timeout + LONG_POLL)?;
            let ending = self.follow(&mut client, &mut position, session.format)?;
            if let Ending::Unavailable { cause } = ending {
                log::info!("trying the next node: {cause}");
                session.avoid_node();
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn first_revision(&self, session: &mut Session) -> Result<i64> {
        if let Some(revision) = self.from {
            return i64::try_from(revision).context("no cluster has that revision");
        }
        // Read the leader's revision, so that every write acknowledged from now on appears.
        let reply = session.execute(command!["REVISION"])?;
        replies::integer(&reply).with_context(|| reply_text(&reply))
    }

    /// Prints the changes that one node sends.
    fn follow(
        &self,
        client: &mut Connection,
        position: &mut Position,
        format: OutputFormat,
    ) -> Result<Ending> {
        while position.changes_left > 0 {
            let page = match self.request_page(client, position) {
                Ok(Reply::Array(page)) => page,
                Ok(reply) if error_code(&reply) == Some("CLUSTERDOWN") => {
                    return Ok(Ending::Unavailable { cause: reply_text(&reply) });
                }
                Ok(reply) => bail!("{}", reply_text(&reply)),
                Err(error) => return Ok(Ending::Unavailable { cause: error.to_string() }),
            };
            let [Reply::Integer(revision), Reply::Array(changes)] = &page[..] else {
                bail!("the reply is not a page of changes")
            };
            for change in changes {
                print_change(change, format)?;
                position.changes_left -= 1;
            }
            position.revision = *revision;
        }
        Ok(Ending::Complete)
    }

    fn request_page(&self, client: &mut Connection, position: &Position) -> io::Result<Reply> {
        let revision = position.revision.to_string();
        let block_ms = LONG_POLL.as_millis().to_string();
        let count = position.changes_left.min(PAGE_CHANGES_MAX).to_string();
        let mut words = vec!["CHANGES", &revision, "BLOCK", &block_ms, "COUNT", &count];
        if let Some(key) = &self.key {
            words.extend(["KEY", key]);
        } else if let Some(prefix) = &self.prefix {
            words.extend(["PREFIX", prefix]);
        }
        client.call(&words)
    }
}

fn print_change(change: &Reply, format: OutputFormat) -> Result<()> {
    const MALFORMED: &str = "the reply is not a change";
    let Reply::Array(fields) = change else { bail!(MALFORMED) };
    let line = match format {
        OutputFormat::Text => fields.iter().map(field_text).collect::<Vec<_>>().join("\t"),
        OutputFormat::Json => change_json(fields).context(MALFORMED)?.to_string(),
    };
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

fn field_text(field: &Reply) -> String {
    match field {
        Reply::Bulk(bytes) => plain(bytes),
        Reply::Integer(number) => number.to_string(),
        Reply::Nil => "-".into(),
        other => quoted(reply_text(other).as_bytes()),
    }
}

fn change_json(fields: &[Reply]) -> Option<Value> {
    let [revision, kind, details @ ..] = fields else { return None };
    let kind = replies::text(kind)?;
    let mut change = json!({ "revision": reply_json(revision), "change": kind });
    for (index, name) in detail_names(&kind).iter().enumerate() {
        change[name] = details.get(index).map_or(Value::Null, reply_json);
    }
    Some(change)
}

/// Returns the names of the fields that follow revision and kind.
fn detail_names(kind: &str) -> &'static [&'static str] {
    match kind {
        "set" => &["key", "value", "expires_at_ms"],
        "append" => &["key", "suffix"],
        "expiry" => &["key", "expires_at_ms"],
        "modified" => &["key", "event"],
        "del" | "expired" => &["key"],
        _ => &[],
    }
}
