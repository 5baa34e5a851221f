//! What an import reads from the nodes' metrics: the feature level, and evictions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use squall_client::AdminClient;
use squall_health::InspectRequest;

use super::Cluster;
use super::target::TIMEOUT_MIN;

/// Short, because a node that hangs delays a switch-over by this much.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

const EVICTED_KEYS: &str = "squall_evicted_keys_total";
const FEATURE_LEVEL: &str = "squall_feature_level";
const IS_LEADER: &str = "squall_raft_is_leader";

/// Returns a metric by node. The leader is among them, since only it has applied every write.
fn read(admin: &mut AdminClient, name: &str) -> Result<BTreeMap<u64, u64>> {
    let started = Instant::now();
    loop {
        let pages = fetch_pages(admin);
        if pages.values().any(|page| sample(page, IS_LEADER) == Some(1)) {
            let values: Option<_> =
                pages.iter().map(|(id, page)| Some((*id, sample(page, name)?))).collect();
            return values.with_context(|| format!("a node lacks the metric {name}"));
        }
        ensure!(started.elapsed() < TIMEOUT_MIN, "cannot read {name}: no leader responds");
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Returns the metrics page of each node that responds.
fn fetch_pages(admin: &mut AdminClient) -> BTreeMap<u64, String> {
    let responses = admin.inspect(&InspectRequest::Page("/metrics".into()));
    responses.into_iter().filter_map(|(id, page)| Some((id, page.ok()?))).collect()
}

/// Returns the value of a metric without labels, from a page in Prometheus's text format.
fn sample(page: &str, name: &str) -> Option<u64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

pub fn feature_level(cluster: &Cluster) -> Result<u32> {
    let levels = read(&mut AdminClient::new(&cluster.config, NODE_TIMEOUT), FEATURE_LEVEL)?;
    Ok(levels.into_values().max().unwrap_or(0).try_into()?)
}

/// Detects evictions. They lose whole keys, and the start of a key that is written to again.
pub struct EvictionWatch {
    admin: AdminClient,
    /// By node, at the last reset. Each node counts for itself, from its start.
    counts: BTreeMap<u64, u64>,
}

impl EvictionWatch {
    pub fn new(cluster: &Cluster) -> Self {
        Self { admin: AdminClient::new(&cluster.config, NODE_TIMEOUT), counts: BTreeMap::new() }
    }

    /// Disregards the evictions so far.
    pub fn reset(&mut self) -> Result<()> {
        self.counts = read(&mut self.admin, EVICTED_KEYS)?;
        Ok(())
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
