//! `kvctl bench --ids`: compares three sources of unique numbers, one after another.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use serde_json::json;

use super::Cluster;
use super::output::say;
use crate::{IdSupply, KvClient, Reply};

const COUNTER: &[u8] = b"bench:counter";

pub fn run(
    cluster: &Cluster,
    clients: usize,
    warm_up: Duration,
    duration: Duration,
) -> anyhow::Result<ExitCode> {
    let of_command = |command: &'static [&'static [u8]]| {
        rate(clients, warm_up, duration, |mut node| {
            let mut redis = cluster.redis(&mut node, Duration::ZERO)?;
            Ok(move || match redis.call(command)? {
                Reply::Error(text) => bail!("{text}"),
                _ => Ok(()),
            })
        })
    };
    let (incr, nextid) = (of_command(&[b"INCR", COUNTER])?, of_command(&[b"NEXTID"])?);
    let supply = rate(clients, warm_up, duration, |_| {
        let supply = IdSupply::new(KvClient::new(&cluster.config)?.with_timeout(cluster.timeout));
        Ok(move || Ok(supply.next_id().map(drop)?))
    })?;
    if cluster.json {
        say!("{:#}", json!({ "incr_per_s": incr, "nextid_per_s": nextid, "supply_per_s": supply }));
    } else {
        for (name, rate) in [("INCR", incr), ("NEXTID", nextid), ("supply", supply)] {
            say!("{name:8}{rate:12.0} numbers per second {:10.1} x", rate / incr);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the calls per second of all clients together. Each has a fiber and a source.
fn rate<Source: FnMut() -> anyhow::Result<()> + Send + 'static>(
    clients: usize,
    warm_up: Duration,
    duration: Duration,
    connect: impl Fn(usize) -> anyhow::Result<Source>,
) -> anyhow::Result<f64> {
    let sources = (0..clients).map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    let started = Instant::now();
    let start = |mut source: Source| {
        squall_hook::spawn_named("load", move || {
            let mut count = 0_u64;
            loop {
                source()?;
                match started.elapsed().checked_sub(warm_up) {
                    Some(measured) if measured >= duration => return anyhow::Ok(count),
                    measured => count += u64::from(measured.is_some()),
                }
            }
        })
    };
    let mut count = 0;
    for fiber in Vec::from_iter(sources.into_iter().map(start)) {
        count += fiber.join().map_err(|_| anyhow!("a client has panicked"))??;
    }
    Ok(count as f64 / duration.as_secs_f64())
}
