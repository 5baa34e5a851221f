//! `kvctl watch`: prints changes as they happen.
//!
//! Revisions are the same on every node, so it fails over without losing or repeating a change.
//! Each partition has its own revisions, and here its own connection and thread. Children continue
//! the revisions of their parent, so the same holds for a split.

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use serde_json::{Value, json};
use squall_api::partitions::SLOTS;
use squall_client::Reply;

use crate::cli::Command;
use crate::cli::output::{OutputFormat, plain, quoted, reply_json, reply_text};
use crate::cli::remote::Connection;
use crate::cli::replies::{self, error_code};
use crate::cli::session::Session;

/// How long a node holds a request while there is no change.
const LONG_POLL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const PAGE_CHANGES_MAX: u64 = 1000;
/// The error of a request that concerns several partitions.
const DIVIDED: Option<&str> = Some("CROSSSLOT");

#[derive(clap::Args)]
pub struct Watch {
    /// The key to watch; by default all keys.
    key: Option<String>,
    /// Watch all keys that begin with this prefix.
    #[arg(long, conflicts_with = "key")]
    prefix: Option<String>,
    /// Start after this revision (the sequence number of a change); by default with the next
    /// change.
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Only keys in these hash slots. In a sharded database, each partition has its own revisions.
    #[arg(long, value_name = "FIRST-LAST", value_parser = Slots::parse)]
    slots: Option<Slots>,
    /// Exit after this many changes.
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
}

#[derive(Clone, Copy)]
struct Slots {
    first: u16,
    last: u16,
}

impl Slots {
    const ALL: Self = Self { first: 0, last: SLOTS - 1 };

    fn parse(text: &str) -> Result<Self> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last) = (first.parse()?, last.parse()?);
        ensure!(
            first <= last && last < SLOTS,
            "give the lower slot first; slots range from 0 to {}",
            SLOTS - 1
        );
        Ok(Self { first, last })
    }
}

impl std::fmt::Display for Slots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// The position in one partition, which survives a change of the node.
#[derive(Clone, Copy)]
struct Position {
    /// `None` while one partition has all watched keys.
    slots: Option<Slots>,
    /// Every change up to this revision was passed on.
    revision: i64,
    /// Requests name their slots. A node counts any others as an obstacle to a split.
    names_slots: bool,
}

/// What the thread of a partition reports. It ends with anything but `Changes`.
enum Event {
    Changes(Vec<Reply>),
    /// The node is unreachable or has no leader.
    Unavailable {
        cause: String,
    },
    /// The partition has split.
    Divided,
    Failed(Error),
}

impl Watch {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        let mut unfollowed = self.first_positions(session)?;
        match unfollowed[..] {
            [Position { revision, .. }] => {
                eprintln!("kvctl: watching from revision {revision} on; Ctrl-C ends");
            }
            _ => eprintln!("kvctl: watching {} partitions; Ctrl-C ends", unfollowed.len()),
        }
        let (sender, events) = mpsc::sync_channel(0);
        let mut changes_left = self.count.unwrap_or(u64::MAX);
        while changes_left > 0 {
            for position in unfollowed.drain(..) {
                let client = session.connect(session.timeout + LONG_POLL)?;
                let (options, sender) = (self.page_options(changes_left), sender.clone());
                // It ends with the process.
                std::thread::spawn(move || follow(client, position, &options, &sender));
            }
            let (position, event): (Position, Event) = events.recv()?;
            match event {
                Event::Changes(changes) => {
                    for change in changes.iter().take(changes_left.min(PAGE_CHANGES_MAX) as usize) {
                        print_change(change, position.slots, session.format)?;
                        changes_left -= 1;
                    }
                }
                Event::Unavailable { cause } => {
                    log::info!("trying the next node: {cause}");
                    session.avoid_node();
                    unfollowed.push(position);
                }
                Event::Divided => {
                    let children = partitions_within(session, position.slots)?.into_iter();
                    unfollowed.extend(
                        children.map(|child| Position { revision: position.revision, ..child }),
                    );
                }
                Event::Failed(error) => return Err(error),
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn first_positions(&self, session: &mut Session) -> Result<Vec<Position>> {
        // These are the leaders' revisions, so that every write acknowledged from now on appears.
        let mut positions = self.latest_positions(session)?;
        if let Some(revision) = self.from {
            let [only] = &mut positions[..] else {
                bail!(
                    "the keys are in {} partitions, and each has its own revisions; with --from, \
                     name one with --slots, as `kvctl partition list` shows them",
                    positions.len()
                );
            };
            only.revision = i64::try_from(revision).context("no cluster has that revision")?;
        }
        Ok(positions)
    }

    fn latest_positions(&self, session: &mut Session) -> Result<Vec<Position>> {
        if self.slots.is_none() {
            if let Ok(&[only]) = partitions_within(session, None).as_deref() {
                return Ok(vec![Position { slots: None, ..only }]);
            }
            // An earlier release knows no option.
            let mut reply = session.execute(command!["REVISION"])?;
            if error_code(&reply) == DIVIDED && !self.filter().is_empty() {
                reply = session.execute([command!["REVISION"], self.filter()].concat())?;
            }
            // With `--from`, a user needs no permission for it.
            let unneeded = self.from.and(Some(0));
            if error_code(&reply) != DIVIDED {
                let revision = replies::integer(&reply).or(unneeded);
                let revision = revision.with_context(|| reply_text(&reply))?;
                return Ok(vec![Position { slots: None, revision, names_slots: false }]);
            }
        }
        partitions_within(session, self.slots)
    }

    fn filter(&self) -> Command {
        match (&self.key, &self.prefix) {
            (Some(key), _) => command!["KEY", key],
            (None, Some(prefix)) => command!["PREFIX", prefix],
            (None, None) => Vec::new(),
        }
    }

    fn page_options(&self, changes_left: u64) -> Command {
        let block_ms = LONG_POLL.as_millis().to_string();
        let count = changes_left.min(PAGE_CHANGES_MAX).to_string();
        [command!["BLOCK", block_ms, "COUNT", count], self.filter()].concat()
    }
}

/// Returns the latest position of each partition's part of `slots`.
fn partitions_within(session: &mut Session, slots: Option<Slots>) -> Result<Vec<Position>> {
    let wanted = slots.unwrap_or(Slots::ALL);
    let reply = session.execute(command!["REVISION", "PARTITIONS"])?;
    let Reply::Array(partitions) = &reply else { bail!("{}", reply_text(&reply)) };
    let mut positions = Vec::new();
    for partition in partitions {
        let fields = if let Reply::Array(fields) = partition { &fields[..] } else { &[] };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Integer(revision)] = *fields
        else {
            bail!("the reply is not a list of partitions")
        };
        let first = wanted.first.max(first.try_into()?);
        let last = wanted.last.min(last.try_into()?);
        if first <= last {
            positions.push(Position {
                slots: Some(Slots { first, last }),
                revision,
                names_slots: true,
            });
        }
    }
    Ok(positions)
}

/// Passes on the changes of one partition that one node sends.
fn follow(
    mut client: Connection,
    mut position: Position,
    options: &Command,
    events: &SyncSender<(Position, Event)>,
) {
    loop {
        let event = next_page(&mut client, &mut position, options);
        if let Event::Unavailable { .. } = event {
            std::thread::sleep(RETRY_PAUSE);
        }
        let is_last = !matches!(event, Event::Changes(_));
        if events.send((position, event)).is_err() || is_last {
            return;
        }
    }
}

fn next_page(client: &mut Connection, position: &mut Position, options: &Command) -> Event {
    let mut command = command!["CHANGES", position.revision.to_string()];
    command.extend_from_slice(options);
    if position.names_slots {
        command.extend(command!["SLOT", position.slots.unwrap_or(Slots::ALL).to_string()]);
    }
    let page = match client.call(&command) {
        Ok(Reply::Array(page)) => page,
        Ok(reply) if error_code(&reply) == Some("CLUSTERDOWN") => {
            return Event::Unavailable { cause: reply_text(&reply) };
        }
        Ok(reply) if error_code(&reply) == DIVIDED => return Event::Divided,
        // This node runs an earlier release.
        Ok(reply)
            if error_code(&reply) == Some("ERR")
                && position.names_slots
                && position.slots.is_none() =>
        {
            position.names_slots = false;
            return next_page(client, position, options);
        }
        Ok(reply) => return Event::Failed(anyhow!("{}", reply_text(&reply))),
        Err(error) => return Event::Unavailable { cause: error.to_string() },
    };
    let Ok([Reply::Integer(revision), Reply::Array(changes)]) = <[Reply; 2]>::try_from(page) else {
        return Event::Failed(anyhow!("the reply is not a page of changes"));
    };
    position.revision = revision;
    Event::Changes(changes)
}

/// In JSON, `slots` tells to which partition the revision belongs.
fn print_change(change: &Reply, slots: Option<Slots>, format: OutputFormat) -> Result<()> {
    const MALFORMED: &str = "the reply is not a change";
    let Reply::Array(fields) = change else { bail!(MALFORMED) };
    let line = match format {
        OutputFormat::Text => fields.iter().map(field_text).collect::<Vec<_>>().join("\t"),
        OutputFormat::Json => {
            let mut change = change_json(fields).context(MALFORMED)?;
            if let Some(slots) = slots {
                change["slots"] = slots.to_string().into();
            }
            change.to_string()
        }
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
