//! Writes the repairs of an undo, and counts them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use serde_json::json;
use squall_client::kvctl::replayer::{EntryName, Key, Repair};
use squall_client::{Reply, RespClient};

use crate::cli::Cluster;
use crate::cli::backup::bring_back::{Sink, TemporaryKey};
use crate::cli::cluster::RoundRobin;
use crate::cli::output::{Progress, bytes_json, plain, reply_text};
use crate::cli::words::excerpt;

/// After this many failed repairs of one key, writes pause for the next.
const ATTEMPTS_BEFORE_PAUSE: u32 = 3;
/// Each further miss costs a pause, which does not stop the clients of the RPC port.
const ATTEMPTS_MAX: u32 = ATTEMPTS_BEFORE_PAUSE + 5;
/// The pause ends by itself after this long, in case kvctl is killed.
const PAUSE_MS_MAX: &[u8] = b"5000";

#[derive(Default)]
pub struct Totals {
    pub added: u64,
    pub changed: u64,
    pub deleted: u64,
    pub given_up: BTreeSet<Key>,
}

pub struct Repairer<'a> {
    cluster: &'a Cluster,
    sink: Sink<'a>,
    lists_keys: bool,
    /// How often each key's repair was sent.
    attempts: BTreeMap<Key, u32>,
    is_outpaced: bool,
    pub totals: Totals,
}

/// Dropping it lets the writes continue.
pub struct Pause(RespClient);

impl Drop for Pause {
    fn drop(&mut self) {
        let _ = self.0.call(&[b"CLIENT", b"UNPAUSE"]);
    }
}

impl<'a> Repairer<'a> {
    pub fn new(cluster: &'a Cluster, line: &'a Progress, lists_keys: bool) -> Result<Self> {
        let (sink, attempts, totals) =
            (Sink::new(cluster, line)?, BTreeMap::new(), Totals::default());
        Ok(Self { cluster, sink, lists_keys, attempts, is_outpaced: false, totals })
    }

    pub fn has_given_up(&self, key: &Key) -> bool {
        self.totals.given_up.contains(key)
    }

    pub fn pause_if_outpaced(&mut self) -> Result<Option<Pause>> {
        if !std::mem::take(&mut self.is_outpaced) {
            return Ok(None);
        }
        let mut client = RoundRobin::default().connect(self.cluster, self.cluster.timeout)?;
        let reply = client.call(&[b"CLIENT", b"PAUSE", PAUSE_MS_MAX, b"WRITE"])?;
        // Without a pause the repair may still succeed.
        Ok((!matches!(reply, Reply::Error(_))).then(|| Pause(client)))
    }

    pub fn write(&mut self, repairs: &[Repair], undone: &[EntryName]) -> Result<()> {
        self.sink.check_room(repairs.iter().map(|repair| repair.added_bytes).sum(), 0)?;
        let is_large = |repair: &&Repair| {
            repair.value.as_ref().is_some_and(|value| self.sink.is_large(&value.payload))
        };
        let (large, small): (Vec<_>, Vec<_>) = repairs.iter().partition(is_large);
        for batch in small.chunk_by(|one, other| one.key.database == other.key.database) {
            let commands = batch.iter().map(|repair| repair.command(undone, None)).collect();
            let replies = self.sink.target.execute_in(batch[0].key.database.into(), commands)?;
            batch
                .iter()
                .zip(&replies)
                .try_for_each(|(repair, reply)| self.record(repair, reply))?;
        }
        for repair in large {
            let (database, payload) = (repair.key.database.into(), repair.value.iter());
            let mut staged = TemporaryKey::new(&self.sink, database, &repair.key.name)?;
            let written = payload.into_iter().try_for_each(|value| staged.fill(&value.payload));
            let command = repair.command(undone, Some(&staged.name));
            let replies =
                written.and_then(|()| self.sink.target.execute_in(database, vec![command]));
            staged.delete();
            self.record(repair, &replies?[0])?;
        }
        let Totals { added, changed, deleted, .. } = self.totals;
        Ok(self
            .sink
            .progress
            .show(format_args!("{} keys are repaired so far", added + changed + deleted))?)
    }

    fn record(&mut self, repair: &Repair, reply: &Reply) -> Result<()> {
        let attempts = self.attempts.entry(repair.key.clone()).or_default();
        *attempts += 1;
        let attempts = *attempts;
        match reply {
            Reply::Integer(1) if attempts <= ATTEMPTS_MAX => self.count(repair),
            Reply::Integer(0) if attempts < ATTEMPTS_MAX => {
                self.is_outpaced |= attempts >= ATTEMPTS_BEFORE_PAUSE;
            }
            Reply::Integer(_) => _ = self.totals.given_up.insert(repair.key.clone()),
            other => {
                bail!("the cluster refuses {}: {}", excerpt(&repair.key.name), reply_text(other))
            }
        }
        Ok(())
    }

    pub fn count(&mut self, Repair { key, version, value, .. }: &Repair) {
        let (outcome, total) = match (version, value) {
            (None, _) => ("added", &mut self.totals.added),
            (_, None) => ("deleted", &mut self.totals.deleted),
            _ => ("changed", &mut self.totals.changed),
        };
        *total += 1;
        if self.lists_keys {
            self.sink.progress.report(
                json!({ "db": key.database, "key": bytes_json(&key.name), "outcome": outcome }),
                format_args!("{outcome:8} {:2} {}", key.database, plain(&key.name)),
            );
        }
    }
}
