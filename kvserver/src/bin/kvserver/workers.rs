//! How many worker threads a node starts. It uses as many of them as its load needs.

use std::num::NonZeroUsize;
use std::{env, thread};

use anyhow::Context;
use squall_kvserver::node::FixedWorkers;

/// The ordered work of one worker cannot keep more of them busy.
const DEFAULT_MAX: usize = 64;
/// For benchmarks: so many workers are always in use.
const STEADY: &str = "SQUALL_STEADY_WORKERS";
/// For tests: each connection changes among so many workers before each burst of requests.
const RESTLESS: &str = "SQUALL_RESTLESS_WORKERS";

/// Starts the workers: `limit` of them, or one for each core that the affinity and the cgroup's
/// quota permit. Returns what the environment wants in place of the node's own choice among them.
pub fn start(limit: Option<u16>) -> anyhow::Result<Option<FixedWorkers>> {
    let restless = count_in(RESTLESS)?.map(FixedWorkers::Restless);
    let fixed = restless.or(count_in(STEADY)?.map(FixedWorkers::Steady));
    let cores = || thread::available_parallelism().map_or(1, usize::from).min(DEFAULT_MAX);
    let count = limit.map(usize::from).or(fixed.map(FixedWorkers::count));
    squall_hook::set_workers(count.unwrap_or_else(cores));
    Ok(fixed)
}

fn count_in(variable: &str) -> anyhow::Result<Option<NonZeroUsize>> {
    let Some(text) = env::var_os(variable) else { return Ok(None) };
    let text = text.to_string_lossy();
    let count = text.parse::<NonZeroUsize>().ok();
    let wanted = || format!("{variable} must be a number from 1 to {DEFAULT_MAX}, not `{text}`");
    count.filter(|count| count.get() <= DEFAULT_MAX).with_context(wanted).map(Some)
}
