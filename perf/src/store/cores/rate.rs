//! Measures the rate of each server by the number of threads that it may use, and draws it.

use super::{LOADS, start};
use crate::cluster::{Cluster, Load, Request, Route};
use crate::figures::{Rounds, alternate};
use crate::load::store::StoreFigures;
use crate::plot;
use crate::report::progress;
use crate::servers::{Kind, Options};
use crate::store::contender::Server;
use crate::store::partitions::Results;
use crate::store::session::Session;
use crate::wait::check_stop;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;

const SERVERS: [Server; 4] = [Server::Squall, Server::SquallAlone, Server::Redis8, Server::Valkey9];

/// A server that may use so many threads.
struct Contender {
    server: Server,
    threads: u16,
    cluster: Cluster,
}

/// Returns 1, every second number up to 12, every eighth beyond that, and `cores`.
fn thread_counts(cores: u16) -> Vec<u16> {
    let is_step = |count: u16| count == 1 || count.is_multiple_of(if count <= 12 { 2 } else { 8 });
    (1..=cores).filter(|count| is_step(*count) || *count == cores).collect()
}

impl Contender {
    fn label(&self) -> String {
        let plural = if self.threads == 1 { "" } else { "s" };
        format!("{}, {} thread{plural}", self.server.label(), self.threads)
    }

    /// Stops or continues a peer. Valkey's I/O threads spin while it is idle, and would take cores
    /// from the server whose turn it is.
    fn signal_if_peer(&self, signal: Signal) -> Result<()> {
        let peers = self.cluster.store.processes().into_iter();
        let mut peers = peers.filter(|_| self.server.kind() != Kind::Squall);
        Ok(peers.try_for_each(|process| kill(Pid::from_raw(process as i32), signal))?)
    }

    fn measure(&mut self, session: &Session, load: Load) -> Result<StoreFigures> {
        let (programs, seconds) = (&session.programs, session.arguments.seconds());
        self.signal_if_peer(Signal::SIGCONT)?;
        if self.server.kind() == Kind::Squall {
            self.cluster.ramp_up(programs, load, Route::Leader, self.threads)?;
        }
        let figures = self.cluster.measure(programs, load, Route::Leader, seconds)?;
        if load.request != Request::Get {
            self.cluster.settle()?;
        }
        self.signal_if_peer(Signal::SIGSTOP)?;
        Ok(figures)
    }
}

/// Starts each installed server once for each of `counts`, in that order.
fn start_all(session: &Session, counts: &[u16]) -> Result<Vec<Contender>> {
    progress("starting the servers");
    let mut contenders = Vec::new();
    for server in SERVERS {
        for &threads in counts {
            let options = Options { workers: Some(threads), ..Options::default() };
            let Some(cluster) = start(session, server, options)? else { break };
            let contender = Contender { server, threads, cluster };
            contender.signal_if_peer(Signal::SIGSTOP)?;
            contenders.push(contender);
        }
    }
    Ok(contenders)
}

pub fn run(session: &Session, cores: u16, results: &mut Results) -> Result<()> {
    let (arguments, counts) = (session.arguments, thread_counts(cores));
    let mut contenders = start_all(session, &counts)?;
    let mut charts = Vec::new();
    for (name, load) in LOADS {
        let labels = Vec::from_iter(contenders.iter().map(Contender::label));
        let all = alternate(name, labels.into_iter(), 1..=arguments.rounds(), |index| {
            contenders[index].measure(session, load).map(Some)
        });
        check_stop()?;
        let rate = |result: &Rounds<StoreFigures>| {
            result.summary(|figures| figures.requests_per_s).map_or(0.0, |rate| rate.median)
        };
        let servers = contenders.chunks(counts.len()).map(|same| same[0].server.label().to_owned());
        let rates = all.chunks(counts.len()).map(|same| Vec::from_iter(same.iter().map(rate)));
        charts.push((name.to_owned(), Vec::from_iter(servers.zip(rates))));
        results.rates.push((name.to_owned(), all));
    }
    progress("");
    let steps = Vec::from_iter(counts.iter().map(u16::to_string));
    let picture = plot::panels("Requests per second, by the threads of a server", &steps, &charts);
    fs::write(&arguments.plot, picture).with_context(|| arguments.plot.display().to_string())?;
    arguments.say(&format!("the rates are drawn in {}\n", arguments.plot.display()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_end_with_all_cores() {
        assert_eq!(thread_counts(10), [1, 2, 4, 6, 8, 10]);
        assert_eq!(thread_counts(3), [1, 2, 3]);
        assert_eq!(thread_counts(30)[6..], [12, 16, 24, 30]);
    }
}
