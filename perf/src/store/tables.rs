//! The tables of `store_bench`: one for each experiment, and the summaries that the pages show.

use super::contender::{Id, Server, Server::*};
use super::plan::{Case, Figure, HEADLINE, Scope};
use super::ratios::{self, Tracked};
use super::results::{Comparison, Experiment, FAILOVER_TITLE, RECOVERY_TITLE, SNAPSHOTS_TITLE};
use crate::figures::{Rounds, Summary};
use crate::load::store::StoreFigures;
use crate::page::Table;
use crate::report::number;
use serde_json::Value;

fn median(summary: Option<Summary>) -> String {
    summary.map_or("-".into(), |summary| number(summary.median))
}

fn range(summary: Option<Summary>) -> String {
    summary.map_or("-".into(), |summary| summary.range())
}

fn rate(figures: &StoreFigures) -> f64 {
    figures.requests_per_s
}

/// Returns the figures of each contender in an experiment, and its failures.
pub fn details(experiment: &Experiment) -> String {
    let times = |title, times: &Comparison<f64>| {
        with_failures(&[title, "seconds", "[min-max]"], times.all(), |row| row.row(|time| *time))
    };
    match experiment {
        Experiment::Load(case, results) => load_details(case.title, results.all().collect()),
        Experiment::Snapshots(results) => load_details(SNAPSHOTS_TITLE, results.iter().collect()),
        Experiment::Failover(results) => times(FAILOVER_TITLE, results),
        Experiment::Recovery(results) => times(RECOVERY_TITLE, results),
        Experiment::Memory(title, sizes) => {
            let head = [*title, "bytes each, after the writes", "at rest", "counted"];
            with_failures(&head, sizes.all(), |result| {
                vec![
                    result.label.clone(),
                    result.median(|memory| memory.loaded),
                    result.median(|memory| memory.at_rest),
                    result.median(|memory| memory.counted),
                ]
            })
        }
    }
}

fn with_failures<'a, T: 'a>(
    head: &[&str],
    results: impl Iterator<Item = &'a Rounds<T>>,
    row: impl Fn(&Rounds<T>) -> Vec<String>,
) -> String {
    let results: Vec<_> = results.collect();
    let failures = results
        .iter()
        .filter_map(|result| Some(format!("\n{}: {}\n", result.label, result.failure.as_ref()?)));
    Table::new(head, results.iter().map(|result| row(result))).to_string()
        + &failures.collect::<String>()
}

fn load_details(title: &str, results: Vec<&Rounds<StoreFigures>>) -> String {
    let head = [
        title,
        "requests/s",
        "[min-max]",
        "first row's / its",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "leader's CPU µs",
        "all servers'",
        "client's",
    ];
    with_failures(&head, results.iter().copied(), |result| {
        let figures = [
            median(results[0].ratio_to(result, rate)),
            result.median(|figures| figures.p50_us / 1e3),
            result.median(|figures| figures.p99_us / 1e3),
            result.median(|figures| figures.p999_us / 1e3),
            result.median(|figures| figures.leader_cpu_us),
            result.median(|figures| figures.server_cpu_us),
            result.median(|figures| figures.client_cpu_us),
        ];
        result.row(rate).into_iter().chain(figures).collect()
    })
}

fn loads(all: &[Experiment]) -> impl Iterator<Item = (&Case, &Comparison<StoreFigures>)> {
    all.iter().filter_map(|experiment| match experiment {
        Experiment::Load(case, results) => Some((case, results)),
        _ => None,
    })
}

/// Returns the tables of `perf/store.md` and the READMEs. `record` is the run's JSON object.
pub fn summaries(all: &[Experiment], record: &Value) -> [Table; 8] {
    [
        run(record),
        ratios_to_redis(all),
        peers(all),
        latencies(all),
        commands(all),
        events(all),
        memory(all),
        headline(all),
    ]
}

pub fn run(record: &Value) -> Table {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let [processors, processor, memory_mib, kernel] =
        ["processors", "processor", "memory_mib", "kernel"]
            .map(|key| text(&record["machine"][key]));
    let versions = record["versions"].as_object().into_iter().flatten().map(|(name, line)| {
        let line = text(line);
        let mut words = line.split([' ', '=']);
        let number = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
        // `Redis 8` becomes `Redis 8.8.0`.
        format!("{} {}", name.split(' ').next().unwrap_or(name), number.unwrap_or("-"))
    });
    let sync_us = number(record["sync_us"].as_f64().unwrap_or_default());
    let mut rounds = match &record["seconds"] {
        Value::Null => record["rounds"].to_string(),
        seconds => format!("{} of {seconds} s", record["rounds"]),
    };
    if let Some(headline) = record.get("headline") {
        rounds +=
            &format!("; {} of {} s for the README's", headline["rounds"], headline["seconds"]);
    }
    let rows = [
        ["date and commit", &format!("{}, {}", text(&record["date"]), text(&record["commit"]))],
        ["rounds of a load", &rounds],
        ["machine", &format!("{processors} x {processor}, {memory_mib} MiB, Linux {kernel}")],
        ["writing and syncing 4 KiB", &format!("{sync_us} µs")],
        ["versions", &versions.collect::<Vec<_>>().join(", ")],
    ]
    .map(|row| row.map(str::to_owned).to_vec());
    Table::new(&["the run", ""], rows)
}

/// Returns the loads in which every kind of single node takes part.
fn main_loads(all: &[Experiment]) -> impl Iterator<Item = (&Case, &Comparison<StoreFigures>)> {
    loads(all).filter(|(case, _)| case.servers.contains(&Redis8))
}

fn ratios_to_redis(all: &[Experiment]) -> Table {
    let head = [
        "rate ÷ redis-server's",
        "3 nodes",
        "min-max",
        "1 node",
        "min-max",
        "leader's CPU µs",
        "redis-server's",
        "CPU ratio",
    ];
    let rows = main_loads(all).map(|(case, results)| {
        let [three, one] = [Squall, SquallAlone].map(|server| results.ratio(server, Redis, rate));
        let leader_cpu = |figures: &StoreFigures| figures.leader_cpu_us;
        vec![
            case.title.into(),
            median(three),
            range(three),
            median(one),
            range(one),
            median(results.summary(Squall, leader_cpu)),
            median(results.summary(Redis, leader_cpu)),
            median(results.ratio(Squall, Redis, leader_cpu)),
        ]
    });
    Table::new(&head, rows)
}

/// Returns a title and the rate of each server.
fn rates(title: &str, results: &Comparison<StoreFigures>, servers: &[Server]) -> Vec<String> {
    let rates = servers.iter().map(|server| median(results.summary(*server, rate)));
    [title.to_owned()].into_iter().chain(rates).collect()
}

fn peers(all: &[Experiment]) -> Table {
    let servers =
        [Squall, Redis8Waitaof, Valkey9Waitaof, Etcd, SquallAlone, Redis, Redis8, Valkey9];
    let head = [&["requests/s"], &servers.map(Server::label)[..]].concat();
    Table::new(&head, main_loads(all).map(|(case, results)| rates(case.title, results, &servers)))
}

fn latencies(all: &[Experiment]) -> Table {
    let servers = [Squall, SquallLease, Redis8Waitaof, Valkey9Waitaof, Etcd, SquallAlone, Redis];
    let head = [&["latency, ms"], &servers.map(Server::label)[..]].concat();
    let loads = loads(all).filter(|(case, _)| case.scope <= Scope::Page);
    let rows =
        loads.filter(|(case, _)| case.servers.contains(&Etcd)).flat_map(|(case, results)| {
            [Figure::P50, Figure::P99].map(|figure| {
                let ms = |server| median(results.summary(server, |round| figure.of(round) / 1e3));
                [format!("{}: {}", case.title, figure.name())]
                    .into_iter()
                    .chain(servers.map(ms))
                    .collect()
            })
        });
    Table::new(&head, rows)
}

fn commands(all: &[Experiment]) -> Table {
    let servers = [Squall, Redis];
    let head = ["command, requests/s", Squall.label(), Redis.label(), "ratio"];
    let rows = loads(all).filter(|(case, _)| case.servers == servers).map(|(case, results)| {
        let ratio = median(results.ratio(Squall, Redis, rate));
        [rates(case.title, results, &servers), vec![ratio]].concat()
    });
    Table::new(&head, rows)
}

fn events(all: &[Experiment]) -> Table {
    let servers = [Squall, SquallAlone, Redis, Redis8, Valkey9];
    let head = [&["event, seconds (min-max)"], &servers.map(Server::label)[..]].concat();
    let rows = all.iter().filter_map(|experiment| {
        let (title, times) = match experiment {
            Experiment::Failover(times) => (FAILOVER_TITLE, times),
            Experiment::Recovery(times) => (RECOVERY_TITLE, times),
            _ => return None,
        };
        let cell = |server| match times.summary(server, |time| *time) {
            Some(time) => format!("{} ({})", number(time.median), time.range()),
            None => "-".into(),
        };
        Some([title.to_owned()].into_iter().chain(servers.map(cell)).collect())
    });
    Table::new(&head, rows)
}

fn memory(all: &[Experiment]) -> Table {
    let peers = [Redis, Redis8, Valkey9];
    let ours = ["bytes per key or client", "Squall after the writes", "at rest", "counted"];
    let rows = all.iter().filter_map(|experiment| {
        let Experiment::Memory(title, sizes) = experiment else { return None };
        let at_rest = |server| median(sizes.summary(server, |memory| memory.at_rest));
        let ours = [
            (*title).to_owned(),
            median(sizes.summary(Squall, |memory| memory.loaded)),
            at_rest(Squall),
            median(sizes.summary(Squall, |memory| memory.counted)),
        ];
        Some(ours.into_iter().chain(peers.map(at_rest)).collect())
    });
    Table::new(&[&ours[..], &peers.map(Server::product)].concat(), rows)
}

/// The table of the READMEs. It has no words that need a translation.
fn headline(all: &[Experiment]) -> Table {
    let (servers, labels): (Vec<_>, Vec<_>) = [
        (Squall, "Squall × 3"),
        (Etcd, "etcd × 3"),
        (Valkey9Waitaof, "Valkey 9 × 3, `WAITAOF`"),
        (SquallAlone, "Squall × 1"),
        (Redis, "redis-server × 1"),
    ]
    .into_iter()
    .unzip();
    let rows = loads(all).filter_map(|(case, results)| {
        let (_, title) = HEADLINE.iter().find(|(key, _)| *key == case.key)?;
        Some(rates(title, results, &servers))
    });
    Table::new(&[&[""], &labels[..]].concat(), rows)
}

/// Compares this build with that of `--against`.
pub fn builds(all: &[Experiment]) -> Table {
    fn row<T>(
        what: &str,
        results: &Comparison<T>,
        figure: impl Fn(&T) -> f64,
    ) -> Option<Vec<String>> {
        let ratio = |server| results.ratio(server, Id::Other(server), &figure);
        ratio(Squall).or(ratio(SquallAlone))?;
        Some(vec![
            what.to_owned(),
            median(results.summary(Squall, &figure)),
            median(results.summary(Id::Other(Squall), &figure)),
            median(ratio(Squall)),
            range(ratio(Squall)),
            median(ratio(SquallAlone)),
        ])
    }

    let rows = all.iter().flat_map(|experiment| match experiment {
        Experiment::Load(case, results) => {
            let figures = match case.load.clients {
                1 => &[Figure::P50, Figure::P99][..],
                _ => &[Figure::Rate, Figure::P99, Figure::LeaderCpu],
            };
            let row = |figure: &Figure| {
                let unit = if *figure == Figure::Rate { "" } else { ", µs" };
                let what = format!("{}: {}{unit}", case.title, figure.name());
                row(&what, results, |round| figure.of(round))
            };
            figures.iter().map(row).collect()
        }
        Experiment::Failover(times) => vec![row(&format!("{FAILOVER_TITLE}, s"), times, |s| *s)],
        Experiment::Recovery(times) => vec![row(&format!("{RECOVERY_TITLE}, s"), times, |s| *s)],
        Experiment::Memory(title, sizes) => vec![
            row(&format!("{title}: bytes each, after the writes"), sizes, |memory| memory.loaded),
            row(&format!("{title}: bytes each, at rest"), sizes, |memory| memory.at_rest),
        ],
        Experiment::Snapshots(_) => Vec::new(),
    });
    let head = ["3 nodes", "this build", "other build", "ratio", "[min-max]", "ratio with 1 node"];
    Table::new(&head, rows.flatten())
}

/// The last table of a run.
pub fn tracked(all: &[Experiment]) -> Table {
    let row = |Tracked { ratio, unit, .. }| {
        vec![ratio.what, number(ratio.measured.median), unit, ratio.measured.range()]
    };
    Table::new(
        &["summary", "measured", "unit", "[min-max]"],
        all.iter().flat_map(ratios::of).map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::repository;
    use crate::store::partitions::Results;

    fn read(path: &str) -> String {
        std::fs::read_to_string(repository().join(path)).unwrap()
    }

    #[test]
    fn pages_have_a_place_for_each_summary() {
        let [tables @ .., headline] = summaries(&[], &Value::Null);
        for table in tables {
            assert!(table.replace_in(&read("perf/store.md")).is_some(), "{table:?}");
        }
        for table in Results::default().tables() {
            assert!(table.replace_in(&read("perf/partitions.md")).is_some(), "{table:?}");
        }
        let [ratios, _, figures, _] = Results::default().tables();
        for table in [ratios, figures, run(&Value::Null)] {
            assert!(table.replace_in(&read("perf/placement.md")).is_some(), "{table:?}");
        }
        for path in ["README.md", "README.zh-CN.md"] {
            assert!(headline.replace_in(&read(path)).is_some(), "{path}");
        }
    }

    /// Returns a figure of the table whose head starts with `corner`.
    fn figure(page: &str, corner: &str, row: &str, column: &str) -> f64 {
        let lines = page.lines().map(|line| Vec::from_iter(line.split('|').skip(1).map(str::trim)));
        let is_head = |cells: &Vec<&str>| cells.first() == Some(&corner) && cells.contains(&column);
        let mut table = lines.skip_while(|cells| !is_head(cells));
        let column = table.next().unwrap().iter().position(|name| *name == column).unwrap();
        let row = table.take_while(|cells| !cells.is_empty()).find(|cells| cells[0] == row);
        row.unwrap()[column].replace(',', "").parse().unwrap()
    }

    #[test]
    fn figures_of_the_readmes_give_the_ratios_of_the_page() {
        let page = read("perf/store.md");
        for readme in ["README.md", "README.zh-CN.md"].map(read) {
            for (key, row) in HEADLINE {
                let case = crate::store::plan::all_cases().find(|case| case.key == key).unwrap();
                let rate = |server| figure(&readme, "", row, server);
                for (server, nodes) in [("Squall × 3", "3 nodes"), ("Squall × 1", "1 node")] {
                    let printed = figure(&page, "rate ÷ redis-server's", case.title, nodes);
                    let divided = rate(server) / rate("redis-server × 1");
                    assert_eq!(number(divided), number(printed), "{key}, {nodes}");
                }
            }
        }
    }
}
