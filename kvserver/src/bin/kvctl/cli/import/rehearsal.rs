//! Tries RDB data in a scratch store, before the import changes the cluster.
//!
//! The store is the server's own, so it refuses what the cluster would refuse.

use anyhow::{Result, anyhow, bail};
use squall_client::Reply;
use squall_rdb::Payload;

use super::expiry::unix_ms;
use super::input::Content;
use super::load::{Emit, Loader, Totals};
use super::memory::Memory;
use super::target::Target;
use super::words::describe;
use super::{Cluster, Command, DEFAULT_DATABASE, metrics};
use crate::cli::ScratchStore;

/// The scratch store drops its keys at this size, so the data need not fit in memory.
const KEPT_BYTES_MAX: u64 = 16 << 20;

/// Executes a command in a scratch store. An error reply is a failure.
pub fn execute(store: &mut dyn ScratchStore, database: u64, command: Command) -> Result<()> {
    store
        .execute(database, &command)
        .map_err(|text| anyhow!("the cluster would refuse {}: {text}", describe(&command)))
}

/// What decides whether the cluster accepts data.
pub struct Rehearsal<'a> {
    cluster: &'a Cluster,
    feature_level: u32,
    pub memory: Memory,
    /// The sources of the cluster's function libraries. An import keeps them, so the names of their
    /// functions are taken.
    libraries: Vec<Vec<u8>>,
}

pub struct Rehearsed {
    pub totals: Totals,
    /// The memory that the keys need in the store.
    pub store_bytes: u64,
}

impl<'a> Rehearsal<'a> {
    pub fn new(cluster: &'a Cluster, target: &Target) -> Result<Self> {
        let memory = Memory::of(target)?;
        let [Reply::Bulk(dump)] = &target.execute(&[command!["FUNCTION", "DUMP"]])?[..] else {
            bail!("the cluster's reply to FUNCTION DUMP has an unknown form");
        };
        let libraries = Payload::new(dump, u64::MAX)?.functions()?;
        let feature_level = metrics::feature_level(cluster)?;
        Ok(Self { cluster, feature_level, memory, libraries })
    }

    /// Reads RDB data to its end, and fails at the first command that the store refuses.
    pub fn run(&self, loader: &Loader, content: &mut Content) -> Result<Rehearsed> {
        let load = |emit: Emit| loader.load(content, "verifying", emit);
        let (totals, store_bytes) = self.try_commands(loader, load)?;
        Ok(Rehearsed { totals, store_bytes })
    }

    /// Runs the commands that `load` emits. Returns its result, and the memory that the keys need.
    pub fn try_commands<T>(
        &self,
        loader: &Loader,
        load: impl FnOnce(Emit) -> Result<T>,
    ) -> Result<(T, u64)> {
        let limits = loader.options.limits;
        let store =
            &mut *self.cluster.server.scratch_store(self.feature_level, limits, unix_ms())?;
        for source in &self.libraries {
            execute(store, DEFAULT_DATABASE, command!["FUNCTION", "LOAD", source])?;
        }
        let mut dropped_bytes = 0;
        let loaded = load(&mut |database, command| {
            // Only before a command that can create its key: an expiry needs memory too.
            let needs_key = command[0] == "PEXPIREAT" || command[0] == "BF.LOADCHUNK";
            if store.bytes() > KEPT_BYTES_MAX && !needs_key {
                dropped_bytes += store.bytes();
                execute(store, DEFAULT_DATABASE, command!["FLUSHALL"])?;
            }
            execute(store, database, command)
        })?;
        Ok((loaded, dropped_bytes + store.bytes()))
    }
}
