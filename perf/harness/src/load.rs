//! What the load generators have in common: reading the servers' processor time, and condensing
//! latencies.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Returns the user and system CPU time of a process, including threads that have exited.
///
/// # Errors
/// When there is no such process.
pub fn cpu_of(process: u32) -> anyhow::Result<(Duration, Duration)> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))
        .with_context(|| format!("process {process}"))?;
    // The name in parentheses can contain anything. utime and stime are fields 14 and 15.
    let after_name = stat.rsplit_once(") ").context("a line of /proc/PID/stat")?.1;
    let mut fields = after_name.split(' ').skip(11);
    let mut time = || -> anyhow::Result<Duration> {
        let ticks: u64 = fields.next().context("processor time")?.parse()?;
        Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
    };
    Ok((time()?, time()?))
}

pub fn percentile_us(sorted_ns: &[u32], part: f64) -> f64 {
    let at = ((sorted_ns.len() as f64 * part) as usize).min(sorted_ns.len().saturating_sub(1));
    sorted_ns.get(at).map_or(0.0, |ns| f64::from(*ns) / 1000.0)
}

pub fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// The output of `bench_store_load`. CPU times are per request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoreFigures {
    /// Successful requests.
    pub requests: u64,
    pub requests_per_s: f64,
    pub failures: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
    /// The sum over all servers.
    pub server_cpu_us: f64,
    pub client_cpu_us: f64,
    /// The longest time without a successful request.
    pub gap_ms_max: f64,
}
