//! `tier_bench writes`: measures what writes cost in the long run, in time, written bytes and
//! space.

use super::cgroup::Cgroup;
use super::data::{Data, Type};
use super::peers::Kvrocks;
use super::{Common, WAIT, size, start};
use crate::cluster::Cluster;
use crate::page::{self, Table};
use crate::record::Record;
use crate::report::number;
use crate::servers::Options;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;
use squall_api::partitions::PARTITIONS_MAX;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

/// A snapshot is due when half of the data is overwritten: log and spill each grow by that much.
const REPLAYED_PERCENT: u32 = 47;
/// Beside a new member, bursts of this fraction of the keys keep half of the highest rate.
const BURSTS_PER_PASS: u32 = 25;

/// Loads and overwrites data, and reports rates, the bytes written to disk, space and restarts.
#[derive(clap::Args)]
#[command(after_help = "\
The contenders run in turn. The run needs 5 times --data of free disk space.

Examples:
  tier_bench writes --value-bytes 4kb --kvrocks DIR/bin/kvrocks --renew perf/tiers.md
  tier_bench writes --value-bytes 4kb --only tier --disk SMALL_DISK
  tier_bench writes --data 64mb --hot-bytes-max 4mb --passes 1 --only tier,member   a smoke test")]
pub struct Arguments {
    /// The memory limit of the nodes with the tier, and of Kvrocks.
    #[arg(long, value_name = "SIZE", default_value = "384mb", value_parser = size)]
    limit: u64,
    /// The size of all values.
    #[arg(long, value_name = "SIZE", default_value = "3200mb", value_parser = size)]
    data: u64,
    /// The setting of the nodes with the tier.
    #[arg(long, value_name = "SIZE", default_value = "32mb", value_parser = size)]
    hot_bytes_max: u64,
    /// How often each value is overwritten.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    passes: u16,
    /// The program of Kvrocks. By default `kvrocks` in the PATH.
    #[arg(long, value_name = "PROGRAM")]
    kvrocks: Option<PathBuf>,
    /// Run only these contenders. By default all.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CONTENDERS")]
    only: Vec<Contender>,
    /// Replace the tables of this page with the measured ones.
    #[arg(long, value_name = "PAGE")]
    renew: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Contender {
    /// A node with the tier, and a tenth of the data.
    Tenth,
    /// A node with the tier. It also restarts just after and just before its snapshots.
    Tier,
    /// With `tier`: a second node joins under half of the measured rate of writes.
    Member,
    /// A node with all values in memory, and no limit.
    Memory,
    /// Kvrocks with the values in its tables.
    Kvrocks,
    /// Kvrocks with the values in blob files.
    Blobs,
}

/// A running contender.
struct Server {
    address: SocketAddr,
    process: u32,
    folder: PathBuf,
}

/// The figures of a load, or of all overwrites.
#[derive(Serialize)]
struct Phase {
    seconds: f64,
    mib_per_s: f64,
    /// For each byte of the values.
    bytes_written: f64,
    /// The peak, divided by the size of the values.
    space: f64,
}

#[derive(Serialize)]
struct Row {
    contender: &'static str,
    load: Phase,
    overwrites: Phase,
}

struct Benchmark<'a> {
    arguments: &'a Arguments,
    rows: Vec<Row>,
    /// Each label names its unit.
    figures: Vec<(String, f64)>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    for path in [&arguments.kvrocks, &arguments.renew].into_iter().flatten() {
        ensure!(path.is_file(), "there is no file {}", path.display());
    }
    ensure!(
        arguments.wants(Contender::Tier) || !arguments.wants(Contender::Member),
        "`member` needs `tier`"
    );
    let record = Record::begin("tier-writes");
    let mut benchmark = Benchmark { arguments, rows: Vec::new(), figures: Vec::new() };
    let mut wanted = Contender::value_variants().iter().filter(|who| arguments.wants(**who));
    let outcome = wanted.try_for_each(|who| benchmark.run(*who));
    let tables = benchmark.tables(&record);
    if arguments.common.json {
        let figures = serde_json::Value::from_iter(benchmark.figures);
        println!("{}", record.with(json!({ "contenders": benchmark.rows, "figures": figures })));
    } else {
        tables.iter().for_each(|table| println!("{table}"));
    }
    outcome?;
    arguments.renew.iter().try_for_each(|path| page::renew(path, &tables).map(drop))
}

impl Arguments {
    fn wants(&self, who: Contender) -> bool {
        self.only.is_empty() || self.only.contains(&who)
    }

    fn cgroup(&self) -> Result<Cgroup> {
        Cgroup::new(self.common.cgroup.as_deref(), self.limit)
    }

    fn data(&self, divisor: u64) -> Result<Data> {
        Data::new(self.data / divisor, self.common.value_bytes, &[Type::String])
    }
}

impl Benchmark<'_> {
    fn run(&mut self, who: Contender) -> Result<()> {
        let (arguments, cgroup) = (self.arguments, self.arguments.cgroup()?);
        let outcome = match who {
            Contender::Tenth => self
                .squall("tier, a tenth of the data", &arguments.data(10)?, Some(&cgroup))
                .map(drop),
            Contender::Tier => self.tier(&cgroup),
            Contender::Member => Ok(()),
            Contender::Memory => self.squall("all in memory", &arguments.data(1)?, None).map(drop),
            Contender::Kvrocks => self.kvrocks("Kvrocks", &cgroup, ""),
            Contender::Blobs => {
                let options = "--rocksdb.enable_blob_files yes --rocksdb.min_blob_size 512";
                self.kvrocks("Kvrocks, blob files", &cgroup, options)
            }
        };
        ensure!(cgroup.oom_kills()? == 0, "a server was killed at its memory limit");
        outcome
    }

    /// The node has the tier if it has a `cgroup`.
    fn squall(
        &mut self,
        label: &'static str,
        data: &Data,
        cgroup: Option<&Cgroup>,
    ) -> Result<Cluster> {
        let Arguments { hot_bytes_max, common, .. } = self.arguments;
        let mut cluster =
            common.configure(&common.kvserver()?, cgroup.map_or(0, |_| *hot_bytes_max), cgroup)?;
        start(&mut cluster)?;
        let store = &mut cluster.store;
        let server = Server {
            address: store.address(0),
            process: store.processes()[0],
            folder: store.file("data"),
        };
        let measured = self.measure(label, data, &server);
        store.check_running().and(measured).map(|()| cluster)
    }

    fn kvrocks(&mut self, label: &'static str, cgroup: &Cgroup, options: &str) -> Result<()> {
        let Arguments { kvrocks, common, limit, .. } = self.arguments;
        let Some(program) = Kvrocks::find(kvrocks.as_deref()) else {
            eprintln!("SKIPPED: Kvrocks is not installed: see `tier_bench figures --help`");
            return Ok(());
        };
        let kvrocks = Kvrocks::start(&program, &common.disk, cgroup, *limit, options)?;
        let (process, folder) = (kvrocks.running.child.id(), kvrocks.folder.path().into());
        self.measure(
            label,
            &self.arguments.data(1)?,
            &Server { address: kvrocks.address, process, folder },
        )
    }

    fn measure(&mut self, contender: &'static str, data: &Data, server: &Server) -> Result<()> {
        eprintln!("measuring `{contender}`");
        let load = server.write(data, 1).context(contender)?;
        let overwrites = server.write(data, self.arguments.passes).context(contender)?;
        self.rows.push(Row { contender, load, overwrites });
        Ok(())
    }

    fn tier(&mut self, cgroup: &Cgroup) -> Result<()> {
        // It must outlive the cluster.
        let of_member = self.arguments.cgroup()?;
        let data = &self.arguments.data(1)?;
        let cluster = &mut self.squall("tier", data, Some(cgroup))?;
        cluster.kvctl(&["compact"])?;
        self.restart("restart just after the snapshots, s", cluster)?;
        data.first(data.keys / 100 * REPLAYED_PERCENT).write(cluster.store.address(0))?;
        self.restart("restart just before the snapshots, s", cluster)?;
        if self.arguments.wants(Contender::Member) {
            self.add_member(cluster, data, &of_member)?;
        }
        data.verify(cluster.store.address(cluster.nodes().end - 1))?;
        let peak_bytes = cgroup.take_peak_bytes().max(of_member.take_peak_bytes());
        self.figures
            .push(("peak of a node's anonymous memory, MiB".into(), (peak_bytes >> 20) as f64));
        Ok(())
    }

    fn restart(&mut self, label: &str, cluster: &mut Cluster) -> Result<()> {
        cluster.store.kill_node(0);
        cluster.store.start_node(0)?;
        let serves = |cluster: &mut Cluster| Ok(cluster.store.call(0, &["DBSIZE"]).is_ok());
        self.figures
            .push((label.into(), cluster.wait_until("all partitions", serves)?.as_secs_f64()));
        Ok(())
    }

    fn add_member(&mut self, cluster: &mut Cluster, data: &Data, cgroup: &Cgroup) -> Result<()> {
        let (burst, address) =
            (data.first(data.keys.div_ceil(BURSTS_PER_PASS)), cluster.store.address(0));
        let highest = self.rows.last().expect("the tier is measured").overwrites.mib_per_s;
        let node = cluster
            .store
            .start_joining_node(&Options { launcher: cgroup.launcher(), ..Options::default() })?;
        let (started, mut mib) = (Instant::now(), 0.0);
        thread::scope(|scope| {
            let joining = scope.spawn(|| cluster.add_voter(node));
            while !joining.is_finished() {
                if mib > started.elapsed().as_secs_f64() * highest / 2.0 {
                    thread::sleep(WAIT.poll);
                } else {
                    burst.write(address)?;
                    mib += mebibytes(burst.bytes());
                }
            }
            joining.join().expect("it only waits")
        })?;
        let (seconds, log) =
            (started.elapsed().as_secs_f64(), fs::read_to_string(cluster.store.log(node))?);
        let copies_of =
            |member: String| log.matches(&format!("{member} installs the snapshot")).count();
        let groups = (1..=PARTITIONS_MAX).map(|group| format!("group {group}"));
        let copies =
            groups.chain([format!("node {}", node + 1)]).map(copies_of).fold(0, usize::max);
        self.figures.extend([
            ("new member: time to join, s".into(), seconds),
            ("new member: writes meanwhile, MiB/s".into(), mib / seconds),
            ("new member: most snapshots for one group".into(), copies as f64),
        ]);
        Ok(())
    }

    fn tables(&self, record: &Record) -> [Table; 2] {
        let Arguments { data, limit, hot_bytes_max, passes, ref common, .. } = *self.arguments;
        let [data, limit, hot] = [data, limit, hot_bytes_max].map(|bytes| bytes >> 20);
        let run = [
            ("date, commit and machine", record.headline()),
            ("values", format!("{data} MiB, of {} bytes each", common.value_bytes)),
            ("memory limit and `hot_bytes_max`", format!("{limit} MiB and {hot} MiB")),
            ("partitions and passes", format!("{} and {passes}", common.partitions)),
        ];
        let figures = self.figures.iter().map(|(what, value)| (&what[..], number(*value)));
        let cells = |Row { contender, load, overwrites }: &Row| {
            let space = load.space.max(overwrites.space);
            let figures = [
                load.seconds,
                load.bytes_written,
                overwrites.mib_per_s,
                overwrites.bytes_written,
                space,
            ];
            [contender.to_string()].into_iter().chain(figures.map(number)).collect()
        };
        let head = [
            "",
            "load, s",
            "load, bytes written",
            "overwrites, MiB/s",
            "overwrites, bytes written",
            "peak space",
        ];
        [
            Table::new(
                &["the writes", ""],
                run.into_iter().chain(figures).map(|(what, value)| vec![what.into(), value]),
            ),
            Table::new(&head, self.rows.iter().map(cells)),
        ]
    }
}

impl Server {
    /// Writes all keys so many times.
    fn write(&self, data: &Data, passes: u16) -> Result<Phase> {
        let (started, written_before, mut space_bytes) = (Instant::now(), self.written_bytes()?, 0);
        thread::scope(|scope| {
            let writer = scope
                .spawn(|| (0..passes).try_for_each(|_| data.overwrite(self.address).map(drop)));
            while !writer.is_finished() {
                space_bytes = space_bytes.max(space_of(&self.folder) + self.deleted_bytes());
                thread::sleep(2 * WAIT.poll);
            }
            writer.join().expect("it does not panic")
        })?;
        let (seconds, bytes) = (started.elapsed().as_secs_f64(), data.bytes() * u64::from(passes));
        Ok(Phase {
            seconds,
            mib_per_s: mebibytes(bytes) / seconds,
            bytes_written: (self.written_bytes()? - written_before) as f64 / bytes as f64,
            space: space_bytes as f64 / data.bytes() as f64,
        })
    }

    fn written_bytes(&self) -> Result<u64> {
        let figures = fs::read_to_string(format!("/proc/{}/io", self.process))?;
        let bytes = figures.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        Ok(bytes.context("the kernel does not count written bytes")?.parse()?)
    }

    /// Returns the space of the files that are deleted, but still open.
    fn deleted_bytes(&self) -> u64 {
        let open =
            fs::read_dir(format!("/proc/{}/fd", self.process)).into_iter().flatten().flatten();
        let files = open.filter_map(|descriptor| fs::metadata(descriptor.path()).ok());
        files.filter(|file| file.nlink() == 0).map(|file| file.blocks() * 512).sum()
    }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Files may vanish meanwhile.
fn space_of(path: &Path) -> u64 {
    match path.metadata() {
        Ok(file) if file.is_file() => file.blocks() * 512,
        _ => path
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| space_of(&entry.path()))
            .sum(),
    }
}
