//! The cluster's memory limit, above which it evicts keys or refuses writes.

use anyhow::{Context, Result, ensure};
use squall_client::limits::MAXMEMORY_OVERHEAD_BYTES;

use super::target::Target;
use crate::cli::replies::Info;

pub struct Memory {
    pub used_bytes: u64,
    pub(super) has_partitions: bool,
    /// The lower of the two limits, if one is set.
    limit: Option<Limit>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Limit {
    /// The space for keys.
    bytes_max: u64,
    setting: &'static str,
}

impl Memory {
    pub fn of(target: &Target) -> Result<Self> {
        // Within a script, `INFO` describes the replicated state of one group.
        let replies = target.execute(&[command!["EVAL", "return redis.call('INFO')", "0"]])?;
        let info = replies.first().and_then(Info::from_reply);
        let info = info.context("the cluster's INFO is not text")?;
        let number =
            |name| info.number(name).with_context(|| format!("the cluster's INFO lacks {name}:"));

        // 0 turns either setting off.
        let mut limits = Vec::new();
        let maxmemory = number("maxmemory")?;
        if maxmemory > 0 {
            let bytes_max = maxmemory.saturating_sub(MAXMEMORY_OVERHEAD_BYTES);
            limits.push(Limit { bytes_max, setting: "maxmemory" });
        }
        let of_partitions = target.bytes_of_partitions()?;
        if target.memory_bytes_max > 0 {
            // It limits each node, which may have only some partitions.
            let bytes_max = match of_partitions {
                Some(_) => target.capacity_of_partitions()?,
                None => target.memory_bytes_max,
            };
            limits.push(Limit { bytes_max, setting: "memory_bytes_max" });
        }
        Ok(Self {
            used_bytes: of_partitions.map_or_else(|| number("used_memory"), Ok)?,
            has_partitions: of_partitions.is_some(),
            limit: limits.into_iter().min(),
        })
    }

    /// Fails if keys that need `bytes` in all exceed the limit.
    pub fn check_fits(&self, bytes: u64) -> Result<()> {
        let Some(Limit { bytes_max, setting }) = self.limit else { return Ok(()) };
        ensure!(
            bytes <= bytes_max,
            "the keys need {bytes} bytes, and there is space for {bytes_max}; raise {setting}"
        );
        Ok(())
    }
}
