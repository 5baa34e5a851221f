//! `kvctl bench --ids`: compares three sources of unique numbers, one after another.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use serde_json::json;

use super::output::say;
use super::{Cluster, bench_keys};
use crate::{IdSupply, KvClient, Reply};

pub struct Comparison {
    pub clients: usize,
    pub warm_up: Duration,
    pub duration: Duration,
    pub interrupted: Arc<AtomicBool>,
}

impl Comparison {
    pub fn run(&self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let of_command = |command: &[&str]| {
            self.rate(|mut node| {
                let mut redis = cluster.redis(&mut node, Duration::ZERO)?;
                let command = Vec::from_iter(command.iter().map(|word| word.as_bytes().to_vec()));
                Ok(move || {
                    match redis.call(&Vec::from_iter(command.iter().map(Vec::as_slice)))? {
                        Reply::Error(text) => bail!("{text}"),
                        _ => Ok(()),
                    }
                })
            })
        };
        let incr = bench_keys::scoped(cluster, |counter| of_command(&["INCR", counter]))?;
        let nextid = of_command(&["NEXTID"])?;
        let supply = self.rate(|_| {
            let supply =
                IdSupply::new(KvClient::new(&cluster.config)?.with_timeout(cluster.timeout));
            Ok(move || Ok(supply.next_id().map(drop)?))
        })?;
        if cluster.json {
            let rates =
                json!({ "incr_per_s": incr, "nextid_per_s": nextid, "supply_per_s": supply });
            say!("{rates:#}");
        } else {
            for (name, rate) in [("INCR", incr), ("NEXTID", nextid), ("supply", supply)] {
                say!("{name:8}{rate:12.0} numbers per second {:10.1} x", rate / incr);
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the calls per second of all clients together. Each has a fiber and a source.
    fn rate<Source: FnMut() -> anyhow::Result<()> + Send + 'static>(
        &self,
        connect: impl Fn(usize) -> anyhow::Result<Source>,
    ) -> anyhow::Result<f64> {
        let sources = (0..self.clients).map(connect).collect::<anyhow::Result<Vec<_>>>()?;
        let (started, warm_up, duration) = (Instant::now(), self.warm_up, self.duration);
        let start = |mut source: Source| {
            let interrupted = Arc::clone(&self.interrupted);
            squall_hook::spawn_named("load", move || {
                let mut count = 0_u64;
                loop {
                    ensure!(!interrupted.load(Ordering::Relaxed), "the run was interrupted");
                    source()?;
                    match started.elapsed().checked_sub(warm_up) {
                        Some(measured) if measured >= duration => return anyhow::Ok(count),
                        measured => count += u64::from(measured.is_some()),
                    }
                }
            })
        };
        let fibers = Vec::from_iter(sources.into_iter().map(start));
        // All must have ended before the counter is deleted, even if one has failed.
        let results = Vec::from_iter(fibers.into_iter().map(|fiber| fiber.join()));
        let mut count = 0;
        for result in results {
            count += result.map_err(|_| anyhow!("a client has panicked"))??;
        }
        Ok(count as f64 / duration.as_secs_f64())
    }
}
