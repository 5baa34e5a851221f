//! The `kvctl` executable: `cli/`, plus the command table and the store.

#![forbid(unsafe_code)]

mod cli;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use anyhow::{Error, Result};
use bytes::Bytes;
use squall_api::partitions::{GroupId, LogEnd, LogNeeds, Partition};
use squall_client::admin_client::BackupProgress;
use squall_client::config::ConfigFile;
use squall_client::kvctl::replayer::Replayer;
use squall_client::kvctl::{
    self, Backup, BackupContent, CommandKind, Exported, RebuildSource, RebuildState, ScratchStore,
};
use squall_client::limits::Limits;
use squall_client::{AdminClient, ClusterConfig, Reply};
use squall_kvserver::backup::{self, BackupError, BackupInfo};
use squall_kvserver::command::{self, Kind};
use squall_kvserver_core::state_machine::SnapshotSummary;
use squall_rdb::Format;

fn main() -> std::process::ExitCode {
    cli::main(&Server)
}

struct Server;

impl kvctl::Server for Server {
    fn find_command(&self, command: &[Bytes]) -> Result<(&'static str, CommandKind), Reply> {
        let spec = command::find(command)?;
        let kind = match spec.kind() {
            Kind::Read => CommandKind::Read,
            Kind::Write => CommandKind::Write,
            Kind::Connection(_) => CommandKind::Connection,
        };
        Ok((spec.name(), kind))
    }

    fn command_names(&self) -> Vec<&'static str> {
        command::table().iter().map(|spec| spec.name()).collect()
    }

    fn save(
        &self,
        admin: &mut AdminClient,
        node: Option<u64>,
        file: &Path,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<Backup> {
        Ok(describe(backup::save_all(admin, node, file, progress)?))
    }

    fn save_available(
        &self,
        admin: &mut AdminClient,
        node: Option<u64>,
        file: &Path,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<Backup> {
        Ok(describe(backup::save_available(admin, node, file, progress)?))
    }

    fn rebuild_state(
        &self,
        admin: &mut AdminClient,
        partition: Partition,
        source: RebuildSource,
        dir: &Path,
    ) -> Result<Option<RebuildState>> {
        Ok(backup::rebuild_state(admin, partition, source, dir)?)
    }

    fn retreats(
        &self,
        logs: &BTreeMap<GroupId, (LogEnd, LogNeeds)>,
        complete: BTreeSet<GroupId>,
    ) -> Result<BTreeMap<GroupId, u64>> {
        Ok(squall_kvserver::cut::retreats_of_logs(logs, complete))
    }

    fn verify(&self, file: &Path) -> Result<Backup> {
        Ok(describe(backup::verify(file)?))
    }

    fn partitions(&self, backup: &Path) -> Result<Vec<(Partition, Backup)>> {
        let partitions = backup::partitions(backup)?.into_iter();
        Ok(partitions.map(|(partition, info)| (partition, describe(info))).collect())
    }

    fn check_destination(&self, ids: &[u64], dir: &Path) -> Result<()> {
        Ok(backup::check_destination(ids, dir)?)
    }

    fn restore(&self, file: &Path, new: &ClusterConfig, ids: &[u64], dir: &Path) -> Result<Backup> {
        Ok(describe(backup::restore(file, new, ids, dir)?))
    }

    fn restore_as(&self, file: &Path, new: &ConfigFile, ids: &[u64], dir: &Path) -> Result<Backup> {
        Ok(describe(backup::restore_as(file, new, ids, dir)?))
    }

    fn export(&self, backup: &Path, newer: Format, out: &mut dyn Write) -> Result<(Format, u64)> {
        Ok(squall_kvserver::export::write_rdb(backup, newer, out)?)
    }

    fn convert(&self, backup: &Path, newer: Format, out: &mut dyn Write) -> Result<Exported> {
        Ok(squall_kvserver::export::convert(backup, newer, out)?)
    }

    fn scratch_store(
        &self,
        level: u32,
        limits: Limits,
        now_ms: u64,
    ) -> Result<Box<dyn ScratchStore>> {
        Ok(squall_kvserver::scratch_store(level, limits, now_ms))
    }

    fn replayer(&self) -> Result<&'static dyn Replayer> {
        Ok(&squall_kvserver::StoreReplayer)
    }

    fn open_backup(
        &self,
        file: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Box<dyn BackupContent>> {
        Ok(squall_kvserver::export::open(file, progress)?)
    }

    fn is_damage(&self, error: &Error) -> bool {
        error.downcast_ref().is_some_and(BackupError::is_damage)
    }
}

fn describe(BackupInfo { cluster_id, node_id, index, term, bytes, content }: BackupInfo) -> Backup {
    let SnapshotSummary { keys, revision, log_time_ms, .. } = content;
    Backup { cluster_id, node_id, index, term, bytes, keys, revision, log_time_ms }
}
