//! `kvctl bench --ids`: compares three sources of unique numbers, one after another.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use serde_json::json;
use squall_client::{IdSupply, KvClient, Reply, RespClient};

use super::keys;
use crate::cli::cluster::RoundRobin;
use crate::cli::output::{OutputFormat, say};
use crate::cli::{Cluster, Command};

#[derive(Clone)]
pub struct Comparison {
    pub clients: usize,
    pub warm_up: Duration,
    /// How long to measure each source.
    pub duration: Duration,
    pub interrupted: Arc<AtomicBool>,
}

/// Where one client takes its numbers from.
enum Source {
    Command { client: RespClient, command: Command },
    Supply(Box<IdSupply>),
}

impl Source {
    fn take_number(&mut self) -> Result<()> {
        match self {
            Source::Command { client, command } => {
                let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
                if let Reply::Error(text) = client.call(&words)? {
                    bail!("{text}");
                }
            }
            Source::Supply(supply) => {
                supply.next_id()?;
            }
        }
        Ok(())
    }
}

impl Comparison {
    pub fn run(&self, cluster: &Cluster) -> Result<ExitCode> {
        let incr = keys::with_own_prefix(cluster, |counter| {
            self.rate_of_command(cluster, &command!["INCR", counter])
        })?;
        let nextid = self.rate_of_command(cluster, &command!["NEXTID"])?;
        let supply = self.rate_of_supply(cluster)?;
        match cluster.format {
            OutputFormat::Text => {
                for (name, rate) in [("INCR", incr), ("NEXTID", nextid), ("supply", supply)] {
                    say!("{name:8}{rate:12.0} numbers per second {:10.1} x", rate / incr);
                }
            }
            OutputFormat::Json => say!(
                "{:#}",
                json!({ "incr_per_s": incr, "nextid_per_s": nextid, "supply_per_s": supply })
            ),
        }
        Ok(ExitCode::SUCCESS)
    }

    fn rate_of_command(&self, cluster: &Cluster, command: &Command) -> Result<f64> {
        let mut sources = Vec::new();
        for index in 0..self.clients {
            let client = RoundRobin::starting_at(index).connect(cluster, cluster.timeout)?;
            sources.push(Source::Command { client, command: command.clone() });
        }
        self.rate(sources)
    }

    fn rate_of_supply(&self, cluster: &Cluster) -> Result<f64> {
        let mut sources = Vec::new();
        for _ in 0..self.clients {
            let client = KvClient::new(&cluster.config)?.with_timeout(cluster.timeout);
            sources.push(Source::Supply(Box::new(IdSupply::new(client))));
        }
        self.rate(sources)
    }

    /// Returns the numbers per second of all sources together. Each has a fiber.
    fn rate(&self, sources: Vec<Source>) -> Result<f64> {
        let started = Instant::now();
        let mut fibers = Vec::new();
        for source in sources {
            let comparison = self.clone();
            let client = move || comparison.count_numbers(source, started);
            fibers.push(squall_hook::spawn_named("load", client));
        }
        // All must have ended before the counter is deleted, even if one has failed.
        let results: Vec<_> = fibers.into_iter().map(|fiber| fiber.join()).collect();
        let mut count = 0;
        for result in results {
            count += result.map_err(|_| anyhow!("a client has panicked"))??;
        }
        Ok(count as f64 / self.duration.as_secs_f64())
    }

    /// Takes numbers until the measurement ends, and counts those after the warm-up.
    fn count_numbers(&self, mut source: Source, started: Instant) -> Result<u64> {
        let mut count = 0;
        loop {
            ensure!(!self.interrupted.load(Ordering::Relaxed), "the run was interrupted");
            source.take_number()?;
            match started.elapsed().checked_sub(self.warm_up) {
                None => {}
                Some(measured) if measured < self.duration => count += 1,
                Some(_) => return Ok(count),
            }
        }
    }
}
