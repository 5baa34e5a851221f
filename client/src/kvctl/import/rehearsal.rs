//! Tries RDB data in a scratch store, before the import changes the cluster.
//!
//! The store is the server's own, so it refuses what the cluster would refuse.

use std::io::Read;

use anyhow::{Result, anyhow, bail};
use squall_rdb::Payload;

use super::super::ScratchStore;
use super::load::{Loader, Totals, unix_ms};
use super::memory::Memory;
use super::target::{Target, describe};
use super::{Cluster, Command, gauges};
use crate::Reply;

/// The scratch store drops its keys at this size, so the data need not fit in memory.
const KEPT_BYTES_MAX: u64 = 16 << 20;

pub fn execute(store: &mut dyn ScratchStore, database: u64, command: Command) -> Result<()> {
    store
        .execute(database, &command)
        .map_err(|text| anyhow!("the cluster would refuse {}: {text}", describe(&command)))
}

/// What decides whether the cluster accepts data.
pub struct Rehearsal<'a> {
    cluster: &'a Cluster,
    level: u32,
    pub memory: Memory,
    /// An import keeps them, and the names of their functions are taken.
    libraries: Vec<Vec<u8>>,
}

impl<'a> Rehearsal<'a> {
    pub fn new(cluster: &'a Cluster, target: &Target) -> Result<Self> {
        let memory = Memory::of(target)?;
        let [Reply::Bulk(dump)] = &target.execute(&[command!["FUNCTION", "DUMP"]])?[..] else {
            bail!("the cluster's reply to FUNCTION DUMP has an unknown form");
        };
        let libraries = Payload::new(dump, u64::MAX)?.functions()?;
        Ok(Self { cluster, level: gauges::feature_level(cluster)?, memory, libraries })
    }

    /// Returns the totals, and the memory that the keys need in the store.
    pub fn run(
        &self,
        loader: &Loader,
        content: &mut dyn Read,
        size: Option<u64>,
    ) -> Result<(Totals, u64)> {
        let mut store = self.cluster.server.scratch_store(self.level, loader.limits, unix_ms())?;
        for source in &self.libraries {
            execute(&mut *store, 0, command!["FUNCTION", "LOAD", source])?;
        }
        let mut dropped_bytes = 0;
        let totals = loader.load(content, size, "verifying", &mut |database, command| {
            // Only before a command that can create its key: an expiry needs memory too.
            if store.bytes() > KEPT_BYTES_MAX && command[0] != "PEXPIREAT" {
                dropped_bytes += store.bytes();
                execute(&mut *store, 0, command!["FLUSHALL"])?;
            }
            execute(&mut *store, database, command)
        })?;
        Ok((totals, dropped_bytes + store.bytes()))
    }
}
