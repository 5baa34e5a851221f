//! What an import reads from the nodes' metrics: the feature level, and evictions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use squall_health::InspectRequest;

use super::Cluster;
use super::target::TIMEOUT_MIN;
use crate::AdminClient;

/// Short, because a node that hangs delays a switch-over by this much.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const EVICTED_KEYS: &str = "squall_evicted_keys_total";

/// Returns a metric by node. The leader is among them, since only it has applied every write.
fn read(admin: &mut AdminClient, name: &str) -> Result<BTreeMap<u64, u64>> {
    let value = |page: &str, name: &str| -> Option<u64> {
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    };
    let started = Instant::now();
    loop {
        let pages = admin.inspect::<String>(&InspectRequest::Page("/metrics".into()));
        let pages = || pages.iter().filter_map(|(id, page)| Some((*id, page.as_ref().ok()?)));
        if pages().any(|(_, page)| value(page, "squall_raft_is_leader") == Some(1)) {
            let values: Option<_> =
                pages().map(|(id, page)| Some((id, value(page, name)?))).collect();
            return values.with_context(|| format!("a node lacks the metric {name}"));
        }
        ensure!(started.elapsed() < TIMEOUT_MIN, "cannot read {name}: no leader responds");
        std::thread::sleep(RETRY_PAUSE);
    }
}

pub fn feature_level(cluster: &Cluster) -> Result<u32> {
    let levels =
        read(&mut AdminClient::new(&cluster.config, NODE_TIMEOUT), "squall_feature_level")?;
    Ok(levels.into_values().max().unwrap_or(0).try_into()?)
}

/// Detects evictions. They lose whole keys, and the start of a key that is written to again.
pub struct EvictionWatch {
    admin: AdminClient,
    /// Each node counts for itself, from its start.
    counts: BTreeMap<u64, u64>,
}

impl EvictionWatch {
    pub fn new(cluster: &Cluster) -> Self {
        Self { admin: AdminClient::new(&cluster.config, NODE_TIMEOUT), counts: BTreeMap::new() }
    }

    /// Disregards the evictions so far.
    pub fn reset(&mut self) -> Result<()> {
        read(&mut self.admin, EVICTED_KEYS).map(|counts| self.counts = counts)
    }

    /// Fails if a key was evicted since [`EvictionWatch::reset`].
    pub fn check(&mut self) -> Result<()> {
        for (id, count) in read(&mut self.admin, EVICTED_KEYS)? {
            let evicted = count.saturating_sub(self.counts.get(&id).copied().unwrap_or(0));
            ensure!(
                evicted == 0,
                "the cluster evicted {evicted} keys meanwhile, so keys may be absent or partial; \
                 raise maxmemory or memory_bytes_max"
            );
        }
        Ok(())
    }
}
