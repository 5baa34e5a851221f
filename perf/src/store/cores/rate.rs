//! Measures the rate of each server by the number of threads that it may use, and draws it.

use super::{LOADS, start};
use crate::cluster::{Request, Route};
use crate::figures::alternate;
use crate::load::store::StoreFigures;
use crate::plot;
use crate::report::progress;
use crate::servers::{Kind, Options};
use crate::store::contender::Server;
use crate::store::partitions::Results;
use crate::store::session::Session;
use crate::wait::check_stop;
use anyhow::{Context, Result};
use std::fs;

const SERVERS: [Server; 4] = [Server::Squall, Server::SquallAlone, Server::Redis8, Server::Valkey9];
/// A node adds one worker in 100 ms, and the load must last until it has all.
const RAMP_SECONDS_PER_THREAD: f64 = 0.12;

/// Returns 1, 2, and then every second number up to `cores`.
fn thread_counts(cores: u16) -> Vec<u16> {
    (1..=cores).filter(|count| *count == 1 || count % 2 == 0 || *count == cores).collect()
}

pub fn run(session: &Session, cores: u16, results: &mut Results) -> Result<()> {
    let (arguments, programs) = (session.arguments, &session.programs);
    let counts = thread_counts(cores);
    let mut charts = LOADS.map(|(name, _)| (name.to_owned(), Vec::<plot::Series>::new()));
    for &threads in &counts {
        progress("starting the servers");
        let mut running = Vec::new();
        for server in SERVERS {
            let options = Options { workers: Some(threads), ..Options::default() };
            running.extend(start(session, server, options)?.map(|cluster| (server, cluster)));
        }
        for ((name, load), (_, series)) in LOADS.into_iter().zip(&mut charts) {
            let title = format!("{name}; threads of each server: {threads}");
            let labels = Vec::from_iter(running.iter().map(|(it, _)| it.label().to_owned()));
            let all = alternate(&title, labels.into_iter(), 1..=arguments.rounds(), |index| {
                let (server, cluster) = &mut running[index];
                if threads > 1 && server.kind() == Kind::Squall {
                    let ramp = RAMP_SECONDS_PER_THREAD * f64::from(threads);
                    cluster.measure(programs, load, Route::Leader, ramp)?;
                }
                let figures =
                    cluster.measure(programs, load, Route::Leader, arguments.seconds())?;
                if load.request != Request::Get {
                    cluster.settle()?;
                }
                Ok(Some(figures))
            });
            check_stop()?;
            series.resize_with(all.len(), Default::default);
            for ((label, rates), result) in series.iter_mut().zip(&all) {
                let rate = result.summary(|figures: &StoreFigures| figures.requests_per_s);
                label.clone_from(&result.label);
                rates.push(rate.map_or(0.0, |rate| rate.median));
            }
            results.rates.push((title, all));
        }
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
    }
}
