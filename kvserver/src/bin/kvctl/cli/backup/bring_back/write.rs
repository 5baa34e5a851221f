//! Sends the keys of a plan. A small key is one `RESTORE`, which is atomic.

use std::io;

use anyhow::Result;
use squall_client::{KvClientError, Reply};

use super::plan::Step;
use super::tally::{Outcome, Tally};
use super::{IfPresent, Job, NoRoom, large};
use crate::cli::Command;
use crate::cli::replies::{error_code, integer};
use crate::cli::words::excerpt;

/// A batch is full at either size.
const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 512 << 10;

pub fn write(job: &Job, steps: &[Step], tally: &mut Tally) -> Result<()> {
    let mut batch = Batch::default();
    for (index, step) in steps.iter().enumerate() {
        job.sink.progress.show(format_args!("bringing back: {index} of {} keys", steps.len()))?;
        if !batch.admits(step) {
            std::mem::take(&mut batch).send(job, tally)?;
        }
        let key = &step.key;
        match job.backup.try_dump(key.source, key.name, job.clock.now_ms())? {
            None => tally.count_key(key, Outcome::Expired),
            Some((payload, expiry_ms)) if !job.sink.is_large(&payload) => {
                batch.push(step, payload, expiry_ms, job.if_present);
            }
            Some((payload, expiry_ms)) => match large::write(job, step, &payload, expiry_ms) {
                Ok(outcome) => tally.count_key(key, outcome),
                Err(error) if concerns_all_keys(&error) => {
                    return Err(error.context(format!("at key {}", excerpt(key.name))));
                }
                Err(error) => tally.count_refusal(key, &error),
            },
        }
    }
    batch.send(job, tally)
}

/// Whether it is an interruption, a full cluster or a failed request. Any other error would recur
/// at the same key in each repetition, so it must not hold back the keys after that.
fn concerns_all_keys(error: &anyhow::Error) -> bool {
    error.is::<io::Error>() || error.is::<NoRoom>() || error.is::<KvClientError>()
}

/// Small keys of one database that are not sent yet.
#[derive(Default)]
struct Batch<'a> {
    steps: Vec<&'a Step<'a>>,
    /// `EXISTS` and `RESTORE` for each step.
    commands: Vec<Command>,
    bytes: usize,
}

impl<'a> Batch<'a> {
    fn admits(&self, step: &Step) -> bool {
        self.steps.len() < BATCH_KEYS
            && self.bytes < BATCH_BYTES
            && self.steps.last().is_none_or(|last| last.key.database == step.key.database)
    }

    fn push(
        &mut self,
        step: &'a Step,
        payload: Vec<u8>,
        expiry_ms: Option<u64>,
        if_present: IfPresent,
    ) {
        let name = step.key.name;
        let expiry = expiry_ms.unwrap_or(0).to_string();
        let mut restore = command!["RESTORE", name, expiry, payload, "ABSTTL"];
        if if_present == IfPresent::Replace {
            restore.push("REPLACE".into());
        }
        self.bytes += 2 * name.len() + payload.len();
        self.commands.extend([command!["EXISTS", name], restore]);
        self.steps.push(step);
    }

    fn send(self, job: &Job, tally: &mut Tally) -> Result<()> {
        let Self { steps, commands, .. } = self;
        let Some(first) = steps.first() else { return Ok(()) };
        // Again, because clients may have filled the cluster since the plan.
        let added_bytes = steps.iter().map(|step| step.bytes).sum();
        job.sink
            .check_room(added_bytes, steps.iter().filter_map(|step| step.replaced_bytes).sum())?;

        let replies = job.sink.target.execute_in(first.key.database, commands)?;
        for (Step { key, .. }, [existed, restored]) in steps.iter().zip(replies.as_chunks().0) {
            match restored {
                _ if error_code(restored) == Some("BUSYKEY") => tally.count_key(key, Outcome::Kept),
                Reply::Error(text) => tally.count_refusal(key, &job.sink.refusal(text)),
                _ if integer(existed) == Some(1) => tally.count_key(key, Outcome::Replaced),
                _ => tally.count_key(key, Outcome::Added),
            }
        }
        Ok(())
    }
}
