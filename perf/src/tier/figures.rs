//! `tier_bench figures`: measures a node with cold values beside nodes that have all in memory,
//! Kvrocks and the disk.

use super::cgroup::Cgroup;
use super::data::{Data, KEY_DIGITS, KEY_PREFIX, Type};
use super::peers::{Disk, Kvrocks};
use super::{COLD_BYTES, Common, HITS, HOT_BYTES, MISSES, SNAPSHOT_BYTES, size};
use crate::cluster::Cluster;
use crate::figures::{Ratio, Rounds, Summary, alternate, ratio, summarize};
use crate::load::store::StoreFigures;
use crate::page::{self, Table};
use crate::program::{self, Programs};
use crate::record::Record;
use crate::report::number;
use crate::wait::check_stop;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

const MIB: f64 = (1 << 20) as f64;
const CLIENTS: u16 = 64;
/// Few clients, so that a latency is not that of their own queue.
const LATENCY_CLIENTS: u16 = 4;
const BACKGROUND_CLIENTS: u16 = 16;
const WARM_UP_SECONDS: f64 = 0.5;
/// Over the hot keys. A node may treat a single pass as a scan, and keep none of its values.
const WARM_UP_PASSES: usize = 3;
/// Each workload with its percentage of writes. C is first, because writes change the hot set.
const YCSB: [(&str, u8); 3] = [("C", 0), ("B", 5), ("A", 50)];

/// Measures hot reads, cold reads, memory and YCSB's workloads A to C, and prints Markdown tables.
#[derive(clap::Args)]
#[command(after_help = "\
Only the node with the tier and Kvrocks have the limit. The run needs 3 times --data of free memory
and 7 times of disk space.

Examples:
  tier_bench figures --before OLD/kvserver --kvrocks DIR/bin/kvrocks --renew perf/tiers.md
  tier_bench figures --data 5gb --limit 1gb --hot-bytes-max 192mb --only hot,cold
  tier_bench figures --data 32mb --hot-bytes-max 4mb --seconds 0.2 --rounds 1     a smoke test

Install Kvrocks with: micromamba create -y -p DIR -c conda-forge kvrocks")]
pub struct Arguments {
    /// The memory limit of the node with the tier, and of Kvrocks.
    #[arg(long, value_name = "SIZE", default_value = "384mb", value_parser = size)]
    limit: u64,
    /// The size of all values.
    #[arg(long, value_name = "SIZE", default_value = "1gb", value_parser = size)]
    data: u64,
    /// The setting of the node with the tier. The keys of the hot reads fill half of it.
    #[arg(long, value_name = "SIZE", default_value = "64mb", value_parser = size)]
    hot_bytes_max: u64,
    /// A kvserver from before the tier, with its kvctl beside it.
    #[arg(long, value_name = "PROGRAM")]
    before: Option<PathBuf>,
    /// The program of Kvrocks. By default `kvrocks` in the PATH.
    #[arg(long, value_name = "PROGRAM")]
    kvrocks: Option<PathBuf>,
    /// Run only these experiments. By default all.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "EXPERIMENTS")]
    only: Vec<Experiment>,
    /// Rounds of each load.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds of one round.
    #[arg(long, default_value = "2", value_parser = duration)]
    seconds: Duration,
    /// Replace the tables of this page with the measured ones.
    #[arg(long, value_name = "PAGE")]
    renew: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

fn duration(text: &str) -> Result<Duration> {
    let seconds = text.parse()?;
    ensure!((0.01..=3600.0).contains(&seconds), "it must be from 0.01 to 3600");
    Ok(Duration::from_secs_f64(seconds))
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Experiment {
    /// Reads and writes without the tier, beside --before.
    Disabled,
    /// Reads of a few keys, beside a node with all in memory.
    Hot,
    /// The p99 of those reads, with and without reads of all keys.
    Latency,
    /// Reads of all keys, beside the disk and a node with all in memory.
    Cold,
    /// Workloads A to C with Zipfian and uniform keys, beside Kvrocks.
    Ycsb,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Contender {
    Tier,
    Memory,
    Before,
    Kvrocks,
    Disk,
}

impl Contender {
    fn label(self) -> &'static str {
        match self {
            Self::Tier => "tier",
            Self::Memory => "all in memory",
            Self::Before => "before the tier",
            Self::Kvrocks => "Kvrocks",
            Self::Disk => "disk, 4 KiB",
        }
    }
}

#[derive(Clone, Copy)]
struct Load {
    /// It uses the first so many keys.
    keys: u32,
    clients: u16,
    put_percent: u8,
    is_zipfian: bool,
    /// Other clients read all keys at the same time.
    has_background: bool,
}

/// The figures of one round.
#[derive(Default, Serialize)]
struct Sample {
    requests_per_s: f64,
    p99_us: Option<f64>,
    /// Refused requests, such as those of a node that slows its writers.
    failures: u64,
    /// These two include the warm-up and the background.
    hit_percent: Option<f64>,
    snapshot_mib: Option<f64>,
}

struct Benchmark<'a> {
    arguments: &'a Arguments,
    data: Data,
    programs: Programs,
    clusters: Vec<(Contender, Cluster)>,
    kvrocks: Option<Kvrocks>,
    disk: Option<Disk>,
    loads: Vec<(String, Vec<Rounds<Sample>>)>,
    ratios: Vec<Ratio>,
    /// Each label names its unit.
    figures: Vec<(String, f64)>,
}

fn rates(result: &Rounds<Sample>) -> Vec<f64> {
    result.select(|sample| sample.requests_per_s)
}

fn p99s_ms(result: &Rounds<Sample>) -> Vec<f64> {
    result.rounds.iter().filter_map(|sample| Some(sample.p99_us? / 1e3)).collect()
}

impl Arguments {
    fn wants(&self, experiment: Experiment) -> bool {
        self.only.is_empty() || self.only.contains(&experiment)
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let Arguments { limit, ref common, .. } = *arguments;
    for path in [&arguments.before, &arguments.kvrocks, &arguments.renew].into_iter().flatten() {
        ensure!(path.is_file(), "there is no file {}", path.display());
    }
    let data = Data::new(arguments.data, common.value_bytes, &[Type::String])?;
    let record = Record::begin("tier");
    let of_tier = Cgroup::new(common.cgroup.as_deref(), limit)?;
    let of_kvrocks = Cgroup::new(common.cgroup.as_deref(), limit)?;
    let time_limit = arguments.seconds + Duration::from_secs(120);
    let mut benchmark = Benchmark {
        arguments,
        data,
        programs: Programs::new(Vec::new(), program::default_cpu(), time_limit),
        clusters: Vec::new(),
        kvrocks: None,
        disk: None,
        loads: Vec::new(),
        ratios: Vec::new(),
        figures: Vec::new(),
    };
    let mut outcome = benchmark.start(&of_tier, &of_kvrocks).and_then(|()| benchmark.run());
    check_stop()?;
    for (contender, cgroup) in [(Contender::Tier, &of_tier), (Contender::Kvrocks, &of_kvrocks)] {
        let (label, peak) = (contender.label(), cgroup.take_peak_bytes());
        let figure = (format!("{label}: peak of anonymous memory, MiB"), peak as f64 / MIB);
        benchmark.figures.extend((peak > 0).then_some(figure));
        if cgroup.oom_kills()? > 0 {
            outcome = Err(anyhow::anyhow!("`{label}` was killed at its memory limit"));
        }
    }
    let tables = benchmark.tables(&record);
    match common.json {
        true => println!("{}", record.with(benchmark.json())),
        false => tables.iter().for_each(|table| println!("{table}")),
    }
    outcome?;
    arguments.renew.iter().try_for_each(|path| page::renew(path, &tables).map(drop))
}

impl Benchmark<'_> {
    fn start(&mut self, of_tier: &Cgroup, of_kvrocks: &Cgroup) -> Result<()> {
        let arguments = self.arguments;
        let (common, kvserver) = (&arguments.common, arguments.common.kvserver()?);
        self.start_squall(Contender::Tier, &kvserver, Some(of_tier))?;
        self.start_squall(Contender::Memory, &kvserver, None)?;
        match &arguments.before {
            _ if !arguments.wants(Experiment::Disabled) => {}
            Some(program) => self.start_squall(Contender::Before, program, None)?,
            None => eprintln!("SKIPPED: tier disabled ÷ before: --before names no program"),
        }
        match Kvrocks::find(arguments.kvrocks.as_deref()) {
            _ if !arguments.wants(Experiment::Ycsb) => {}
            Some(program) => {
                eprintln!("loading `Kvrocks`");
                let kvrocks =
                    Kvrocks::start(&program, &common.disk, of_kvrocks, arguments.limit, "")?;
                self.data.write(kvrocks.address).context("loading Kvrocks")?;
                self.kvrocks.insert(kvrocks).settle()?;
            }
            None => eprintln!("SKIPPED: Kvrocks is not installed: see --help"),
        }
        if arguments.wants(Experiment::Cold) || arguments.wants(Experiment::Ycsb) {
            self.disk = Some(Disk::new(&common.disk, self.data.bytes())?);
        }
        Ok(())
    }

    fn start_squall(&mut self, who: Contender, path: &Path, cgroup: Option<&Cgroup>) -> Result<()> {
        eprintln!("loading `{}`", who.label());
        let hot_bytes_max = if who == Contender::Tier { self.arguments.hot_bytes_max } else { 0 };
        let mut cluster = self.arguments.common.configure(path, hot_bytes_max, cgroup)?;
        super::start(&mut cluster)?;
        let written = self.data.write(cluster.store.address(0));
        cluster.store.check_running().and(written).context(who.label())?;
        // So that no round meets the snapshot of the load.
        cluster.kvctl(&["compact"])?;
        self.clusters.push((who, cluster));
        Ok(())
    }

    fn cluster(&self, who: Contender) -> Option<&Cluster> {
        self.clusters.iter().find(|(known, _)| *known == who).map(|(_, cluster)| cluster)
    }

    fn run(&mut self) -> Result<()> {
        use Contender::{Before, Memory, Tier};
        let (arguments, keys) = (self.arguments, self.data.keys);
        let all = Load {
            keys,
            clients: CLIENTS,
            put_percent: 0,
            is_zipfian: false,
            has_background: false,
        };
        let hot_keys = arguments.hot_bytes_max / 2 / arguments.common.value_bytes;
        let hot = Load { keys: hot_keys.clamp(1, keys.into()) as u32, ..all };
        if arguments.wants(Experiment::Hot) || arguments.wants(Experiment::Latency) {
            let tier = self.cluster(Tier).expect("it always runs").store.address(0);
            // Random reads would take many rounds to reach every key.
            (0..WARM_UP_PASSES).try_for_each(|_| self.data.verify_first(hot.keys, tier))?;
        }
        if arguments.wants(Experiment::Hot) {
            let [tier, memory] = self.compare("hot reads", [(Tier, hot), (Memory, hot)])?;
            let what = "hot reads ÷ all in memory";
            self.add_ratio(what, ratio(&tier.0, &memory.0));
        }
        if arguments.wants(Experiment::Latency) {
            let alone = Load { clients: LATENCY_CLIENTS, ..hot };
            let beside = Load { has_background: true, ..alone };
            let cases = [(Tier, alone), (Tier, beside), (Memory, alone), (Memory, beside)];
            let [a, b, c, d] =
                self.compare(&format!("hot reads, {LATENCY_CLIENTS} clients"), cases)?;
            let what = "p99 of hot reads during cold reads ÷ without";
            self.add_ratio(what, ratio(&b.1, &a.1));
            self.add_ratio("the same with all in memory", ratio(&d.1, &c.1));
        }
        if arguments.wants(Experiment::Cold) {
            let cases = [Tier, Memory, Contender::Disk].map(|who| (who, all));
            let [tier, memory, disk] = self.compare("uniform reads", cases)?;
            let ratios = [memory, disk].into_iter().filter_map(|other| ratio(&tier.0, &other.0));
            let what = "uniform cold reads ÷ the lower of disk and memory";
            self.add_ratio(what, ratios.max_by(|one, other| one.median.total_cmp(&other.median)));
        }
        self.memory("after the reads")?;
        if self.cluster(Before).is_some() {
            for (name, put_percent) in [("reads", 0), ("writes", 100)] {
                let cases = [Memory, Before].map(|who| (who, Load { put_percent, ..all }));
                let [now, before] = self.compare(&format!("tier disabled: {name}"), cases)?;
                let what = format!("tier disabled ÷ before: {name}");
                self.add_ratio(&what, ratio(&now.0, &before.0));
            }
            self.clusters.retain(|(who, _)| *who != Before);
        }
        if arguments.wants(Experiment::Ycsb) {
            self.ycsb(all)?;
            self.memory("after YCSB")?;
        }
        Ok(())
    }

    fn ycsb(&mut self, all: Load) -> Result<()> {
        let peer = if self.kvrocks.is_some() { Contender::Kvrocks } else { Contender::Disk };
        for (name, put_percent) in YCSB {
            for (keys, is_zipfian) in [("Zipfian", true), ("uniform", false)] {
                let (title, load) =
                    (format!("YCSB {name}, {keys}"), Load { put_percent, is_zipfian, ..all });
                let cases = [Contender::Tier, peer, Contender::Memory].map(|who| (who, load));
                let [tier, other, _] = self.compare(&title, cases)?;
                self.add_ratio(&format!("{title} ÷ {}", peer.label()), ratio(&tier.0, &other.0));
            }
        }
        Ok(())
    }

    fn memory(&mut self, when: &str) -> Result<()> {
        let tier = self.cluster(Contender::Tier).expect("it always runs");
        let resident = tier.resident_bytes()? as f64;
        let [hot, cold] = [HOT_BYTES, COLD_BYTES].map(|field| tier.info(0, field));
        self.figures.push((format!("tier: resident memory {when}, MiB"), resident / MIB));
        if let Some((hot, cold)) = hot.zip(cold) {
            let percent = 100.0 * cold as f64 / (hot + cold).max(1) as f64;
            self.figures.push((format!("tier: cold bytes {when}, %"), percent));
        }
        let share = ratio(&[resident / MIB], &[self.data.bytes() as f64 / MIB]);
        self.add_ratio(&format!("resident memory ÷ data, {when}"), share);
        Ok(())
    }

    fn add_ratio(&mut self, what: &str, measured: Option<Summary>) {
        self.ratios.extend(Ratio::new(what, measured));
    }

    /// Measures the cases in turn. Returns the rates and the p99 of each one's rounds.
    fn compare<const N: usize>(
        &mut self,
        title: &str,
        cases: [(Contender, Load); N],
    ) -> Result<[(Vec<f64>, Vec<f64>); N]> {
        eprintln!("measuring {title}");
        let labels = cases.iter().map(|(who, load)| {
            let background = if load.has_background { ", during reads of all keys" } else { "" };
            format!("{}{background}", who.label())
        });
        // Round 0 fills the caches. After the reads of a workload, its writes find them filled.
        let first = u16::from(cases[0].1.put_percent > 0);
        let results = alternate(title, labels, first..=self.arguments.rounds, |index| {
            check_stop()?;
            self.measure(cases[index].0, cases[index].1).map(Some)
        });
        let failure = results.iter().find_map(|it| Some((it.label.clone(), it.failure.clone()?)));
        let figures =
            std::array::from_fn(|index| (rates(&results[index]), p99s_ms(&results[index])));
        self.loads.push((title.into(), results));
        self.clusters.iter_mut().try_for_each(|(_, cluster)| cluster.store.check_running())?;
        match failure {
            Some((label, failure)) => anyhow::bail!("{title}: {label}: {failure}"),
            None => Ok(figures),
        }
    }

    fn measure(&mut self, who: Contender, load: Load) -> Result<Sample> {
        let (cluster, seconds) = (self.cluster(who), self.arguments.seconds);
        let address = match who {
            Contender::Disk => {
                let disk = self.disk.as_ref().context("the disk's file")?;
                let requests_per_s = disk.reads_per_s(load.clients, seconds)?;
                return Ok(Sample { requests_per_s, ..Sample::default() });
            }
            Contender::Kvrocks => self.kvrocks.as_ref().context("Kvrocks")?.address,
            _ => cluster.context("the node")?.store.address(0),
        };
        let (programs, value_bytes) = (&self.programs, self.arguments.common.value_bytes);
        let generate = |load: Load, warm_up_seconds: f64, seconds: f64| -> Result<StoreFigures> {
            let Load { keys, clients, put_percent, .. } = load;
            let words = format!(
                "{address} --operation=get --put-percent={put_percent} --clients={clients} \
                 --keys={keys} --prefix={KEY_PREFIX} --key-digits={KEY_DIGITS} \
                 --value-bytes={value_bytes} --seconds={seconds} \
                 --warm-up-seconds={warm_up_seconds}"
            );
            let words = words.split(' ').chain(load.is_zipfian.then_some("--zipfian"));
            let figures = programs.store_load(&Vec::from_iter(words.map(String::from)))?;
            ensure!(put_percent > 0 || figures.failures == 0, "{} reads failed", figures.failures);
            Ok(figures)
        };
        let (before, seconds) = (self.counters(who), seconds.as_secs_f64());
        let figures = thread::scope(|scope| {
            let background = load.has_background.then(|| {
                let load = Load { keys: self.data.keys, clients: BACKGROUND_CLIENTS, ..load };
                // It outlasts the measured load.
                scope.spawn(move || generate(load, WARM_UP_SECONDS, seconds + WARM_UP_SECONDS))
            });
            let figures = generate(load, WARM_UP_SECONDS, seconds);
            background.map(|thread| thread.join().expect("it only waits")).transpose()?;
            figures
        })?;
        if load.put_percent > 0 {
            self.settle(who)?;
        }
        let after = self.counters(who);
        let [hits, misses, written] =
            std::array::from_fn(|index| Some(after[index]?.saturating_sub(before[index]?) as f64));
        Ok(Sample {
            requests_per_s: figures.requests_per_s,
            p99_us: Some(figures.p99_us),
            failures: figures.failures,
            hit_percent: hits.zip(misses).map(|(hit, miss)| 100.0 * hit / (hit + miss).max(1.0)),
            snapshot_mib: written.map(|bytes| bytes / MIB),
        })
    }

    /// Returns the hits, the misses and the bytes of snapshots. Only the tier counts them.
    fn counters(&self, who: Contender) -> [Option<u64>; 3] {
        let tier = self.cluster(who).filter(|_| who == Contender::Tier);
        [HITS, MISSES, SNAPSHOT_BYTES].map(|field| tier?.info(0, field))
    }

    /// Waits for the work that writes have started, which would slow the next contender. It starts
    /// none, so a contender's unsaved changes carry over to its next round.
    fn settle(&mut self, who: Contender) -> Result<()> {
        match self.clusters.iter_mut().find(|(known, _)| *known == who) {
            Some((_, cluster)) => cluster.wait_for_snapshots(),
            None => self.kvrocks.iter().try_for_each(Kvrocks::settle),
        }
    }

    fn tables(&self, record: &Record) -> [Table; 4] {
        let Arguments { limit, hot_bytes_max, rounds, seconds, ref common, .. } = *self.arguments;
        let [data, limit, hot] = [self.data.bytes(), limit, hot_bytes_max].map(|bytes| bytes >> 20);
        let run = [
            ("date, commit and machine", record.headline()),
            ("values", format!("{data} MiB, of {} bytes each", common.value_bytes)),
            ("memory limit and `hot_bytes_max`", format!("{limit} MiB and {hot} MiB")),
            ("partitions", common.partitions.to_string()),
            ("rounds of a load", format!("{rounds} of {seconds:?}")),
        ];
        let load = |title: &str, result: &Rounds<Sample>| {
            let median = |figure: fn(&Sample) -> Option<f64>| {
                let rounds = Vec::from_iter(result.rounds.iter().filter_map(figure));
                summarize(&rounds).map_or("-".into(), |summary| number(summary.median))
            };
            vec![
                format!("{title}: {}", result.label),
                median(|sample| Some(sample.requests_per_s)),
                median(|sample| Some(sample.p99_us? / 1e3)),
                median(|sample| sample.hit_percent),
                median(|sample| sample.snapshot_mib),
                result.rounds.iter().map(|sample| sample.failures).sum::<u64>().to_string(),
            ]
        };
        let loads =
            self.loads.iter().flat_map(|(title, all)| all.iter().map(|one| load(title, one)));
        let figures = self.figures.iter().map(|(what, value)| vec![what.clone(), number(*value)]);
        [
            Table::new(&["the run", ""], run.map(|(what, value)| vec![what.into(), value])),
            Ratio::table(&self.ratios),
            Table::new(
                &["load", "requests/s", "p99, ms", "hits, %", "snapshots, MiB", "refused"],
                loads,
            ),
            Table::new(&["memory", ""], figures),
        ]
    }

    fn json(&self) -> Value {
        let entry = |Rounds { label, rounds, failure }: &Rounds<Sample>| {
            let rounds = json!(rounds);
            json!({ "label": label, "rounds": rounds, "failure": failure })
        };
        let load = |(title, all): &(String, Vec<_>)| {
            let entries = Vec::from_iter(all.iter().map(entry));
            json!({ "key": title, "entries": entries })
        };
        json!({
            "data_bytes": self.data.bytes(), "limit_bytes": self.arguments.limit,
            "hot_bytes_max": self.arguments.hot_bytes_max,
            "experiments": Vec::from_iter(self.loads.iter().map(load)),
            "ratios": self.ratios, "figures": Value::from_iter(self.figures.clone()),
        })
    }
}
