//! The keys of one run of `kvctl bench`. No other key is read, written, evicted or deleted.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use squall_client::load_generator::{self, Load, Operation};
use squall_client::{Reply, RespClient};

use super::includes;
use crate::cli::cluster::RoundRobin;
use crate::cli::output::reply_text;
use crate::cli::replies::Info;
use crate::cli::{Cluster, Command};

/// The start of the keys of all runs.
pub const PREFIX: &str = "kvctl-bench:";
/// An upper bound of the memory that a key takes besides its value.
const KEY_OVERHEAD_BYTES: u64 = 200;
/// The size of one request that creates keys.
const FILL_BYTES: u64 = 256 << 10;
/// More than `APPEND` adds between two looks at the free memory.
const APPEND_MARGIN_BYTES: u64 = 4 << 20;

/// Calls `run` with a new prefix, and then deletes the keys that have it, even after an error.
pub fn with_own_prefix<R>(cluster: &Cluster, run: impl FnOnce(&str) -> Result<R>) -> Result<R> {
    let prefix = format!("{PREFIX}{:08x}:", fastrand::u32(..));
    let result = run(&prefix);
    let deleted = delete(cluster, &prefix);
    let result = result?;
    deleted.with_context(|| format!("keys {prefix}* may remain; run `kvctl bench --clean`"))?;
    Ok(result)
}

/// Deletes the keys that begin with `prefix`, and returns their number.
pub fn delete(cluster: &Cluster, prefix: &str) -> Result<usize> {
    let mut deleted = 0;
    loop {
        let page = call(cluster, command!["PREFIX", prefix, "KEYSONLY"])?;
        let Reply::Array(page) = page else { bail!("the reply is not a range") };
        let [_next, Reply::Array(keys)] = &page[..] else { bail!("the reply is not a range") };
        if keys.is_empty() {
            return Ok(deleted);
        }
        let deletion = |key: &Reply| match key {
            Reply::Bulk(name) => Some(command!["DEL", name.clone()]),
            _ => None,
        };
        write(cluster, keys.iter().filter_map(deletion).collect())?;
        deleted += keys.len();
    }
}

/// Creates the keys of `load` while `proceed` returns true. Reads of missing keys cost less.
pub fn fill(
    cluster: &Cluster,
    prefix: &str,
    load: &Load,
    proceed: impl Fn() -> bool,
) -> Result<()> {
    let value = Bytes::from(vec![b'x'; load.value_bytes]);
    let keys_per_request = (FILL_BYTES / key_bytes(load)).max(1);
    for first in (0..load.keys).step_by(keys_per_request as usize) {
        if !proceed() {
            break;
        }
        let set =
            |number| vec!["SET".into(), load_generator::key(prefix, number).into(), value.clone()];
        write(cluster, (first..load.keys.min(first + keys_per_request)).map(set).collect())?;
    }
    Ok(())
}

/// Returns an upper bound of the memory that one key of `load` takes.
fn key_bytes(load: &Load) -> u64 {
    let value_bytes = load.value_bytes as u64;
    let allocator_rounding_bytes = value_bytes / 8;
    value_bytes.saturating_add(KEY_OVERHEAD_BYTES + allocator_rounding_bytes)
}

/// Executes writes in one request. Each has one key, as a divided database demands.
fn write(cluster: &Cluster, commands: Vec<Command>) -> Result<()> {
    for reply in cluster.kv_client()?.execute(commands, false)? {
        ensure!(!reply.is_error(), "{}", reply_text(&reply));
    }
    Ok(())
}

/// Executes a command. An error reply is a failure.
fn call(cluster: &Cluster, command: Command) -> Result<Reply> {
    let reply = cluster.execute(command)?;
    ensure!(!reply.is_error(), "{}", reply_text(&reply));
    Ok(reply)
}

/// Keeps a run below the store's memory limit, at which other keys are evicted or writes fail.
pub struct MemoryGuard {
    redis: RespClient,
    /// Whether the store has a limit, and values grow during the run.
    is_needed: bool,
}

impl MemoryGuard {
    /// Fails unless the keys of `load` fit.
    pub fn new(cluster: &Cluster, load: &Load) -> Result<Self> {
        let mut redis = RoundRobin::default().connect(cluster, cluster.timeout)?;
        let Some(free) = free_bytes(&mut redis) else {
            return Ok(Self { redis, is_needed: false });
        };
        let appends = includes(load, Operation::Append);
        let margin = if appends { APPEND_MARGIN_BYTES } else { 0 };
        let needed = load.keys.saturating_mul(key_bytes(load)).saturating_add(margin);
        ensure!(
            needed <= free,
            "the run needs up to {needed} bytes, and the store has {free} below its memory limit; \
             lower --keys or --value-bytes"
        );
        Ok(Self { redis, is_needed: appends })
    }

    /// Returns whether the run may continue.
    pub fn has_room(&mut self) -> bool {
        !self.is_needed
            || free_bytes(&mut self.redis).is_some_and(|free| free >= APPEND_MARGIN_BYTES)
    }
}

/// Returns the memory below the limit; `None` without a limit or without a reply.
fn free_bytes(redis: &mut RespClient) -> Option<u64> {
    let info = Info::from_reply(&redis.call(&[b"INFO", b"memory"]).ok()?)?;
    let bytes_max = info.number("maxmemory").filter(|bytes| *bytes > 0)?;
    Some(bytes_max.saturating_sub(info.number("used_memory")?))
}
