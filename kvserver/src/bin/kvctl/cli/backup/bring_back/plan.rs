//! Selects keys of the backup, and finds those that the cluster must receive. It changes nothing.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use squall_client::Reply;
use squall_resp::glob;

use super::tally::{Outcome, Tally};
use super::{IfPresent, Job};
use crate::cli::BackupContent;
use crate::cli::output::reply_text;

/// A batch of lookups is full at either size.
const BATCH_KEYS: usize = 4096;
const BATCH_BYTES: usize = 512 << 10;

/// The keys that the options name.
pub struct Selection {
    /// `None` for all.
    pub database: Option<u64>,
    /// A key must match one, unless there is none.
    pub patterns: Vec<Vec<u8>>,
    pub into_database: Option<u64>,
}

impl Selection {
    pub fn is_everything(&self) -> bool {
        self.database.is_none() && self.patterns.is_empty()
    }

    fn select<'a>(&self, source: u64, name: &'a [u8]) -> Option<Key<'a>> {
        let matches = |pattern: &Vec<u8>| glob::matches(pattern, name);
        let is_selected = self.database.is_none_or(|database| database == source)
            && (self.patterns.is_empty() || self.patterns.iter().any(matches));
        is_selected.then(|| Key { source, database: self.into_database.unwrap_or(source), name })
    }
}

pub struct Key<'a> {
    /// Its database in the backup.
    pub source: u64,
    /// Its database in the cluster.
    pub database: u64,
    pub name: &'a [u8],
}

/// A key that the cluster must receive.
pub struct Step<'a> {
    pub key: Key<'a>,
    /// The memory that it takes.
    pub bytes: u64,
    /// The memory that the cluster's key of this name took at the time of the plan.
    pub replaced_bytes: Option<u64>,
}

impl Step<'_> {
    /// Returns the outcome if no client changes the key in the meantime.
    pub fn outcome(&self) -> Outcome {
        if self.replaced_bytes.is_some() { Outcome::Replaced } else { Outcome::Added }
    }
}

/// Returns the steps, in the order of the databases. Counts the selected keys that need none.
pub fn plan<'a>(job: &Job<'a>, selection: &Selection, tally: &mut Tally) -> Result<Vec<Step<'a>>> {
    let mut live = Vec::new();
    for (index, (source, name)) in job.backup.keys().enumerate() {
        job.sink.progress.show(format_args!("selecting: {index} keys"))?;
        let Some(key) = selection.select(source, name) else { continue };
        match job.backup.store_bytes(source, name, job.clock.now_ms()) {
            Some(bytes) => live.push(Step { key, bytes, replaced_bytes: None }),
            None => tally.count_key(&key, Outcome::Expired),
        }
    }
    let (mut done, total) = (0, live.len());
    while done < total {
        job.sink.progress.show(format_args!("comparing: {done} of {total} keys"))?;
        done += look_up_some(job, &mut live[done..])?;
    }
    live.retain(|step| {
        let is_kept = job.if_present == IfPresent::Keep && step.replaced_bytes.is_some();
        if is_kept {
            tally.count_key(&step.key, Outcome::Kept);
        }
        !is_kept
    });
    Ok(live)
}

/// Sets `replaced_bytes` of the first steps, and returns their number.
fn look_up_some(job: &Job, steps: &mut [Step]) -> Result<usize> {
    let database = steps[0].key.database;
    let (mut commands, mut bytes) = (Vec::new(), 0);
    for Step { key, .. } in steps.iter().take(BATCH_KEYS) {
        if key.database != database || bytes >= BATCH_BYTES {
            break;
        }
        bytes += key.name.len();
        commands.push(command!["MEMORY", "USAGE", key.name]);
    }
    let replies = job.sink.target.execute_in(database, commands)?;
    for (step, reply) in steps.iter_mut().zip(&replies) {
        step.replaced_bytes = match reply {
            Reply::Integer(bytes) => Some(bytes.unsigned_abs()),
            Reply::Nil => None,
            reply => bail!("the cluster refuses MEMORY USAGE: {}", reply_text(reply)),
        };
    }
    Ok(replies.len())
}

/// Fails with [`NoRoom`](super::NoRoom) unless all steps fit.
pub fn check_room(job: &Job, steps: &[Step]) -> Result<()> {
    if steps.is_empty() {
        return Ok(());
    }
    let replaced = || steps.iter().filter_map(|step| step.replaced_bytes);
    // A large key exists twice until it is replaced.
    let freed_bytes = replaced().sum::<u64>() - replaced().max().unwrap_or(0);
    job.sink.check_room(steps.iter().map(|step| step.bytes).sum(), freed_bytes)
}

/// Says what the backup has instead.
pub fn explain_no_match(backup: &dyn BackupContent) -> String {
    let mut counts = BTreeMap::<u64, u64>::new();
    backup.keys().for_each(|(database, _)| *counts.entry(database).or_default() += 1);
    if counts.is_empty() {
        return "the backup has no keys; use one from an earlier time".into();
    }
    let counts = counts.iter().map(|(database, keys)| format!("{keys} in database {database}"));
    format!("no key of the backup matches; it has {}", Vec::from_iter(counts).join(", "))
}
