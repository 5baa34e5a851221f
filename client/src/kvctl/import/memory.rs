//! The cluster's memory limit, above which it evicts keys or refuses writes.

use anyhow::{Context, Result, bail, ensure};

use super::target::Target;
use crate::Reply;
use crate::limits::MAXMEMORY_OVERHEAD_BYTES;

pub struct Memory {
    pub used_bytes: u64,
    /// The lower of the two limits, and its setting.
    limit: Option<(u64, &'static str)>,
}

impl Memory {
    pub fn of(target: &Target) -> Result<Self> {
        // Within a script, `INFO` describes the replicated state.
        let replies = target.execute(&[command!["EVAL", "return redis.call('INFO')", "0"]])?;
        let [Reply::Bulk(info)] = &replies[..] else { bail!("the cluster's INFO is no text") };
        let info = String::from_utf8_lossy(info);
        let field = |name: &str| -> Result<u64> {
            let number = info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
            number.with_context(|| format!("the cluster's INFO lacks {name}"))
        };
        let limits = [
            (field("maxmemory:")?, MAXMEMORY_OVERHEAD_BYTES, "maxmemory"),
            (target.memory_bytes_max, 0, "memory_bytes_max"),
        ];
        let set = limits.into_iter().filter(|(bytes, ..)| *bytes > 0);
        let limit = set.map(|(bytes, overhead, name)| (bytes.saturating_sub(overhead), name)).min();
        Ok(Self { used_bytes: field("used_memory:")?, limit })
    }

    pub fn check(&self, bytes: u64) -> Result<()> {
        let Some((bytes_max, setting)) = self.limit else { return Ok(()) };
        ensure!(
            bytes <= bytes_max,
            "the keys need {bytes} bytes, and there is space for {bytes_max}; raise {setting}"
        );
        Ok(())
    }
}
