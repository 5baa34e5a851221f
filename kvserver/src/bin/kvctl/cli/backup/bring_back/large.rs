//! Builds a large value piece by piece in a temporary key, and then renames that.
//!
//! So the key's own name never has a part of the value. The temporary key has an expiry, which each
//! batch renews: it disappears even if kvctl is killed.

use anyhow::{Result, anyhow, bail, ensure};
use squall_api::partitions::key_slot;
use squall_client::{KvClientError, Reply};
use squall_rdb::Payload;

use super::plan::Step;
use super::tally::Outcome;
use super::{IfPresent, Job, Sink};
use crate::cli::Command;
use crate::cli::import::Destination;
use crate::cli::output::mib;
use crate::cli::replies::integer;
use crate::cli::words::excerpt;

pub const NAME_PREFIX: &str = "squall:bring-back:";
/// Longer than a batch may wait for a leader.
const LIFETIME_MS: &str = "300000";
/// A batch of this size is full.
const BATCH_BYTES: usize = 128 << 10;
const ATTEMPTS_MAX: usize = 3;

#[derive(Debug, thiserror::Error)]
#[error("its temporary key was deleted or evicted {ATTEMPTS_MAX} times")]
struct Vanished;

pub fn write(job: &Job, step: &Step, payload: &[u8], expiry_ms: Option<u64>) -> Result<Outcome> {
    for _ in 0..ATTEMPTS_MAX {
        job.sink.check_room(step.bytes, 0)?;
        let mut temporary = TemporaryKey::new(&job.sink, step.key.database, step.key.name)?;
        let result =
            temporary.fill(payload).and_then(|()| temporary.publish(expiry_ms, job.if_present));
        let Err(error) = result else { return result };
        // A cluster that has not answered would only delay the exit.
        if error.downcast_ref().is_none_or(|error| matches!(error, KvClientError::Refused(_))) {
            temporary.delete();
        }
        if !error.is::<Vanished>() {
            return Err(error);
        }
    }
    bail!(Vanished)
}

pub struct TemporaryKey<'a> {
    sink: &'a Sink<'a>,
    database: u64,
    /// The key that is to get the value.
    key: &'a [u8],
    pub name: String,
    /// The commands that are not sent yet.
    batch: Vec<Command>,
    batch_bytes: usize,
    /// Whether it existed after the last batch. A hash lacks the fields that have expired.
    exists: bool,
}

impl<'a> TemporaryKey<'a> {
    pub fn new(sink: &'a Sink, database: u64, key: &'a [u8]) -> Result<Self> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| anyhow!("no random numbers: {error}"))?;
        // In a divided database, `RENAME` stays within a slot.
        let slot = key_slot(key);
        let mut tags = (0_u32..).map(|number| number.to_string());
        let tag =
            tags.find(|tag| key_slot(tag.as_bytes()) == slot).expect("numbers reach each slot");
        let name = format!("{NAME_PREFIX}{:016x}{{{tag}}}", u64::from_be_bytes(random));
        Ok(Self { sink, database, key, name, batch: Vec::new(), batch_bytes: 0, exists: false })
    }

    pub fn fill(&mut self, payload: &[u8]) -> Result<()> {
        let payload = &Payload::new(payload, u64::MAX)?;
        let (sink, name, shown_name) = (self.sink, self.name.clone(), excerpt(self.key));
        let destination =
            Destination { database: self.database, name: name.as_bytes(), expiry_ms: None };
        let mut total_bytes = 0;
        sink.loader.load_payload(&destination, payload, &mut |_, command| {
            sink.progress
                .show(format_args!("bringing back {shown_name}: {} MiB", mib(total_bytes)))?;
            let bytes: usize = command.iter().map(|word| word.len()).sum();
            total_bytes += bytes as u64;
            self.batch_bytes += bytes;
            self.batch.push(command);
            if self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
        })?;
        self.flush()
    }

    fn flush(&mut self) -> Result<()> {
        let mut commands = vec![command!["EXISTS", self.name]];
        commands.append(&mut self.batch);
        commands.push(command!["PEXPIRE", self.name, LIFETIME_MS]);
        self.batch_bytes = 0;
        let replies = self.execute(commands)?;
        let is_one = |reply: Option<&Reply>| reply.and_then(integer) == Some(1);
        // Otherwise this batch has begun a new value, without the earlier pieces.
        ensure!(!self.exists || is_one(replies.first()), Vanished);
        self.exists = is_one(replies.last());
        self.check_accepted(&replies)
    }

    /// Gives the value its expiry and its name, in one log entry.
    fn publish(&self, expiry_ms: Option<u64>, if_present: IfPresent) -> Result<Outcome> {
        if !self.exists {
            return Ok(Outcome::Expired);
        }
        let Self { name, key, .. } = self;
        let set_expiry = match expiry_ms {
            Some(at_ms) => command!["PEXPIREAT", name, at_ms.to_string()],
            None => command!["PERSIST", name],
        };
        let rename = if if_present == IfPresent::Replace { "RENAME" } else { "RENAMENX" };
        let replies = self.execute(vec![
            set_expiry,
            command!["EXISTS", name],
            command!["EXISTS", key],
            command![rename, name, key],
            command!["UNLINK", name],
        ])?;
        self.check_accepted(&replies[..3])?;
        let [is_whole, is_live, existed] = [0, 1, 2].map(|at| integer(&replies[at]) == Some(1));
        ensure!(is_whole, Vanished);
        if !is_live {
            return Ok(Outcome::Expired);
        }
        self.check_accepted(&replies)?;
        Ok(match if_present {
            IfPresent::Keep if existed => Outcome::Kept,
            IfPresent::Replace if existed => Outcome::Replaced,
            _ => Outcome::Added,
        })
    }

    /// Ignores a failure, since the key expires anyway.
    pub fn delete(&self) {
        let _ = self.execute(vec![command!["UNLINK", self.name]]);
    }

    fn execute(&self, commands: Vec<Command>) -> Result<Vec<Reply>> {
        self.sink.target.execute_in(self.database, commands)
    }

    fn check_accepted(&self, replies: &[Reply]) -> Result<()> {
        replies.iter().try_for_each(|reply| match reply {
            Reply::Error(text) => Err(self.sink.refusal(text)),
            _ => Ok(()),
        })
    }
}
