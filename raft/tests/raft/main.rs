//! Tests of the log, the snapshots and the group, on real files.

mod cluster;
mod group_failures;
mod group_old_entries;
mod group_replication;
mod group_snapshots;
mod old_names;
mod snapshot_files;
mod wal_damage;
mod wal_log;
