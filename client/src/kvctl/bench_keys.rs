//! The keys of one run of `kvctl bench`. No other key is read, written, evicted or deleted.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;

use super::Cluster;
use super::output::reply_text;
use crate::load_generator::{self, Load};
use crate::{Reply, RespClient};

/// The start of the keys of all runs.
pub const PREFIX: &str = "kvctl-bench:";
/// An upper bound of the memory that a key takes besides its value.
const KEY_BYTES: u64 = 200;
/// The size of one request that creates keys.
const FILL_BYTES: u64 = 256 << 10;
/// More than `APPEND` adds between two looks at the free memory.
const APPEND_MARGIN_BYTES: u64 = 4 << 20;

/// Calls `run` with a new prefix, and then deletes the keys that have it, even after an error.
pub fn scoped<R>(
    cluster: &Cluster,
    run: impl FnOnce(&str) -> anyhow::Result<R>,
) -> anyhow::Result<R> {
    let prefix = format!("{PREFIX}{:08x}:", fastrand::u32(..));
    let result = run(&prefix);
    let deleted = delete(cluster, &prefix);
    let result = result?;
    deleted.with_context(|| format!("keys {prefix}* may remain; run `kvctl bench --clean`"))?;
    Ok(result)
}

/// Deletes the keys that begin with `prefix`, and returns their number.
pub fn delete(cluster: &Cluster, prefix: &str) -> anyhow::Result<usize> {
    let mut deleted = 0;
    loop {
        let page =
            call(cluster, vec!["PREFIX".into(), prefix.to_owned().into(), "KEYSONLY".into()])?;
        let Reply::Array(page) = page else { bail!("the reply is not a range") };
        let [_, Reply::Array(keys)] = &page[..] else { bail!("the reply is not a range") };
        if keys.is_empty() {
            return Ok(deleted);
        }
        let names = keys.iter().filter_map(|key| match key {
            Reply::Bulk(name) => Some(name.clone()),
            _ => None,
        });
        call(cluster, std::iter::once("DEL".into()).chain(names).collect())?;
        deleted += keys.len();
    }
}

/// Creates the keys of `load` while `proceed` returns true. Reads of missing keys cost less.
pub fn fill(
    cluster: &Cluster,
    prefix: &str,
    load: &Load,
    proceed: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let value = Bytes::from(vec![b'x'; load.value_bytes]);
    let step = (FILL_BYTES / key_bytes(load)).max(1);
    for first in (0..load.keys).step_by(step as usize).take_while(|_| proceed()) {
        let pair = |number| [load_generator::key(prefix, number).into(), value.clone()];
        let pairs = (first..load.keys.min(first + step)).flat_map(pair);
        call(cluster, std::iter::once("MSET".into()).chain(pairs).collect())?;
    }
    Ok(())
}

fn key_bytes(load: &Load) -> u64 {
    // Allocations are rounded up.
    (load.value_bytes as u64).saturating_add(KEY_BYTES + load.value_bytes as u64 / 8)
}

fn call(cluster: &Cluster, command: Vec<Bytes>) -> anyhow::Result<Reply> {
    let reply = super::keys::execute(cluster, command)?;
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
    pub fn new(cluster: &Cluster, load: &Load) -> anyhow::Result<Self> {
        let mut redis = cluster.redis(&mut 0, Duration::ZERO)?;
        let Some(free) = free_bytes(&mut redis) else {
            return Ok(Self { redis, is_needed: false });
        };
        let appends = load.mix[load_generator::Operation::Append as usize] > 0;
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
    let Ok(Reply::Bulk(info)) = redis.call(&[b"INFO", b"memory"]) else { return None };
    let info = String::from_utf8_lossy(&info);
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    Some(field("maxmemory:").filter(|limit| *limit > 0)?.saturating_sub(field("used_memory:")?))
}
