//! The results of top levels that an interpreter keeps between calls of their functions.
//!
//! `lua/calls.lua` marks a library that a call has changed, so a kept one equals a new one.

use std::collections::BTreeMap;

use mlua::{Lua, RegistryKey, Result, Table};

use crate::Limits;
use crate::catalog::Sha;
use crate::meter::warm_bytes_max;

#[derive(Debug)]
struct Entry {
    library: RegistryKey,
    /// The setting under which its top level has run.
    memory_bytes_max: u64,
}

#[derive(Debug, Default)]
pub(crate) struct LoadedLibraries(BTreeMap<Sha, Entry>);

impl LoadedLibraries {
    pub fn get(&self, lua: &Lua, sha: &Sha, limits: Limits) -> Result<Option<Table>> {
        let entry = self.0.get(sha).filter(|one| one.memory_bytes_max == limits.memory_bytes_max);
        entry.map(|entry| lua.registry_value(&entry.library)).transpose()
    }

    /// Keeps a library whose top level has left `heap_bytes` above the baseline, if that is little.
    ///
    /// A fresh interpreter still has the garbage of the top level during the call. The margin keeps
    /// it from collecting where a warm one gives a result.
    pub fn offer(
        &mut self,
        lua: &Lua,
        sha: &Sha,
        library: &Table,
        heap_bytes: usize,
        limits: Limits,
    ) -> Result<()> {
        self.remove(lua, sha)?;
        if heap_bytes < warm_bytes_max(limits) / 2 {
            let library = lua.create_registry_value(library)?;
            self.0.insert(*sha, Entry { library, memory_bytes_max: limits.memory_bytes_max });
        }
        Ok(())
    }

    pub fn remove(&mut self, lua: &Lua, sha: &Sha) -> Result<()> {
        self.0.remove(sha).map_or(Ok(()), |entry| lua.remove_registry_value(entry.library))
    }
}
