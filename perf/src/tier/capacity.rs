//! `tier_bench capacity`: takes more data than memory through the life of a cluster.

use super::cgroup::Cgroup;
use super::data::{Data, Type};
use super::{Common, MISSES, size, start};
use crate::cluster::Cluster;
use crate::page::Table;
use crate::record::Record;
use crate::report::{grouped, number};
use crate::servers::Options;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Verifies every value after a load, a restart, a new member and a restore, under a memory limit.
#[derive(clap::Args)]
#[command(after_help = "\
Each node and kvctl has its own cgroup with the limit. The run ends at the first wrong value, OOM
kill or other failure, and prints the steps so far. It needs 5 times --data of free disk space.

Examples:
  tier_bench capacity                                5 GiB under 1 GiB, all steps
  tier_bench capacity --types                        every type instead of only strings
  tier_bench capacity --partitions 1 --only restart  a store that was never split
  tier_bench capacity --data 64mb --hot-bytes-max 8mb --partitions 2     a smoke test")]
pub struct Arguments {
    /// The memory limit of each process, such as 512mb.
    #[arg(long, value_name = "SIZE", default_value = "1gb", value_parser = size)]
    limit: u64,
    /// The size of all values.
    #[arg(long, value_name = "SIZE", default_value = "5gb", value_parser = size)]
    data: u64,
    /// The nodes' setting. 0 keeps all values in memory.
    #[arg(long, value_name = "SIZE", default_value = "192mb", value_parser = size)]
    hot_bytes_max: u64,
    /// The types, which the keys take in turn. Without a list, all of them.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1, default_value = "string")]
    #[arg(default_missing_value = "string,hash,list,set,zset,stream,array")]
    types: Vec<Type>,
    /// Run only these steps after the load. By default all.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STEPS")]
    only: Vec<Step>,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    /// Verify the loaded node.
    Verify,
    /// Give every string another value.
    Overwrite,
    /// Kill the node with SIGKILL, start it again, and verify it.
    Restart,
    /// Add a second member, and verify it.
    Member,
    /// `kvctl snapshot save`, `snapshot restore` to a new cluster, and verify that.
    Backup,
    /// `kvctl backup run`, `backup restore`, `snapshot restore` to a new cluster, and verify that.
    Archive,
    /// `kvctl export` to an RDB file.
    Export,
}

/// The processes that have a cgroup each.
#[derive(Clone, Copy)]
enum Role {
    First,
    Second,
    Restored,
    Kvctl,
}

const ROLES: [&str; 4] = ["node 1", "node 2", "restored", "kvctl"];

#[derive(Default, Serialize)]
struct Row {
    step: String,
    seconds: f64,
    /// In the order of [`ROLES`].
    anonymous_bytes_peak: [u64; 4],
    oom_kills: u64,
    #[serde(flatten)]
    counts: Counts,
    error: Option<String>,
}

#[derive(Default, Clone, Copy, Serialize)]
struct Counts {
    retries: Option<u32>,
    /// The verified node's reads from its disk.
    cold_reads: Option<u64>,
}

struct Check<'a> {
    arguments: &'a Arguments,
    kvserver: PathBuf,
    data: &'a Data,
    /// By [`Role`].
    cgroups: &'a [Cgroup],
    rows: Vec<Row>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let Arguments { limit, hot_bytes_max, ref common, .. } = *arguments;
    let data = &Data::new(arguments.data, common.value_bytes, &arguments.types)?;
    let (kvserver, record) = (common.kvserver()?, Record::begin("capacity"));
    let cgroups = ROLES.iter().map(|_| Cgroup::new(common.cgroup.as_deref(), limit));
    let cgroups = &cgroups.collect::<Result<Vec<_>>>()?;
    let mut check = Check { arguments, kvserver, data, cgroups, rows: Vec::new() };
    let outcome = check.run();
    if common.json {
        let figures = json!({
            "keys": data.keys, "data_bytes": data.bytes(), "limit_bytes": limit,
            "hot_bytes_max": hot_bytes_max, "partitions": common.partitions,
            "processes": ROLES, "steps": check.rows, "passed": outcome.is_ok(),
        });
        println!("{}", record.with(figures));
        return outcome;
    }
    let [data, limit, hot] = [data.bytes(), limit, hot_bytes_max].map(|bytes| bytes >> 20);
    println!("{}\n{data} MiB of values, limit {limit} MiB, hot {hot} MiB.", record.headline());
    print!("The column of a process has its peak of anonymous memory.\n\n{}", table(&check.rows));
    outcome
}

fn table(rows: &[Row]) -> Table {
    let count = |count: Option<u64>| count.map_or("-".into(), |count| grouped(&count.to_string()));
    let cells = |row: &Row| {
        let failed = if row.error.is_some() { ": FAILED" } else { "" };
        let peaks = row.anonymous_bytes_peak.map(|bytes| (bytes > 0).then_some(bytes >> 20));
        let Counts { retries, cold_reads } = row.counts;
        let counts = [Some(row.oom_kills), retries.map(u64::from), cold_reads];
        let first = [format!("{}{failed}", row.step), number(row.seconds)];
        first.into_iter().chain(peaks.into_iter().chain(counts).map(count)).collect()
    };
    let peaks = ROLES.map(|role| format!("{role}, MiB"));
    let peaks = peaks.each_ref().map(String::as_str);
    let head = [&["step", "s"][..], &peaks, &["OOM kills", "retries", "cold reads"]].concat();
    Table::new(&head, rows.iter().map(cells))
}

fn text(path: &Path) -> Result<String> {
    Ok(std::path::absolute(path)?.to_str().context("--disk is not UTF-8")?.to_owned())
}

impl<'a> Check<'a> {
    fn cgroup(&self, role: Role) -> &'a Cgroup {
        &self.cgroups[role as usize]
    }

    fn configure(&self, role: Role) -> Result<Cluster> {
        let Arguments { hot_bytes_max, ref common, .. } = *self.arguments;
        common.configure(&self.kvserver, hot_bytes_max, Some(self.cgroup(role)))
    }

    fn run(&mut self) -> Result<()> {
        let (only, data) = (&self.arguments.only, self.data);
        let cluster = &mut self.configure(Role::First)?;
        self.timed("start", cluster, start)?;
        self.counted("load", cluster, |cluster| {
            Ok(Counts { retries: Some(data.write(cluster.store.address(0))?), cold_reads: None })
        })?;
        for step in Step::value_variants().iter().filter(|it| only.is_empty() || only.contains(it))
        {
            match step {
                Step::Verify => self.verify("verify", cluster, 0)?,
                Step::Overwrite => self.counted("overwrite", cluster, |cluster| {
                    Ok(Counts {
                        retries: Some(data.overwrite(cluster.store.address(0))?),
                        cold_reads: None,
                    })
                })?,
                Step::Restart => {
                    self.timed("kill -9 and restart", cluster, |cluster| {
                        cluster.store.kill_node(0);
                        start(cluster)
                    })?;
                    self.verify("verify after the restart", cluster, 0)?;
                }
                Step::Member => {
                    let launcher = self.cgroup(Role::Second).launcher();
                    let options = Options { launcher, ..Options::default() };
                    // A node forwards the reads of a partition that it lacks, so only a voter of
                    // all partitions can be verified.
                    self.timed("add node 2", cluster, |cluster| {
                        let node = cluster.store.start_joining_node(&options)?;
                        cluster.add_voter(node)
                    })?;
                    self.verify("verify node 2", cluster, 1)?;
                }
                Step::Backup => self.backup(cluster)?,
                Step::Archive => self.archive(cluster)?,
                Step::Export => self.export(cluster)?,
            }
        }
        Ok(())
    }

    fn backup(&mut self, cluster: &mut Cluster) -> Result<()> {
        let folder = tempfile::tempdir_in(cluster.store.file(""))?;
        let backup = text(&folder.path().join("backup"))?;
        self.kvctl(cluster, &["snapshot", "save", &backup])?;
        self.restore("backup", &backup)
    }

    fn archive(&mut self, cluster: &mut Cluster) -> Result<()> {
        let archive = tempfile::tempdir_in(cluster.store.file(""))?;
        let (url, cgroup) = (format!("file://{}", text(archive.path())?), self.cgroup(Role::Kvctl));
        self.timed("kvctl backup run", cluster, |cluster| {
            let words = ["backup", "run", "--log-every=1s", "--to", &url];
            let mut running = cluster.start_kvctl(&cgroup.launcher(), &words)?;
            // All writes precede the archive's start, so any moment that it can restore has them.
            cluster.wait_until("the archive", |cluster| {
                running.check_running("kvctl")?;
                let list = cluster.kvctl(&["backup", "list", "--from", &url]);
                Ok(list.is_ok_and(|list| list["periods"].get(0).is_some()))
            })?;
            Ok(())
        })?;
        let folder = tempfile::tempdir_in(cluster.store.file(""))?;
        let backup = text(&folder.path().join("backup"))?;
        self.kvctl(cluster, &["backup", "restore", "--from", &url, "--out", &backup])?;
        drop(archive);
        self.restore("archive", &backup)
    }

    fn restore(&mut self, source: &str, backup: &str) -> Result<()> {
        let cluster = &mut self.configure(Role::Restored)?;
        let data = text(&cluster.store.file("data"))?;
        self.kvctl(cluster, &["snapshot", "restore", backup, "--data-dir", &data])?;
        self.timed(&format!("start from the {source}"), cluster, start)?;
        self.verify(&format!("verify the {source}"), cluster, 0)
    }

    fn export(&mut self, cluster: &mut Cluster) -> Result<()> {
        let (data, cgroup) = (self.data, self.cgroup(Role::Kvctl));
        let file = text(&cluster.store.file("export.rdb"))?;
        self.timed("kvctl export", cluster, |cluster| {
            let keys = &cluster.kvctl_under(&cgroup.launcher(), &["export", &file])?["keys"];
            let bytes = std::fs::metadata(&file)?.len();
            ensure!(
                *keys == data.keys && bytes >= data.bytes(),
                "the file has only {keys} keys and {bytes} bytes"
            );
            Ok(())
        })
    }

    fn kvctl(&mut self, cluster: &mut Cluster, words: &[&str]) -> Result<()> {
        let (step, cgroup) = (format!("kvctl {}", words[..2].join(" ")), self.cgroup(Role::Kvctl));
        self.timed(&step, cluster, |cluster| {
            cluster.kvctl_under(&cgroup.launcher(), words).map(drop)
        })
    }

    fn verify(&mut self, step: &str, cluster: &mut Cluster, node: usize) -> Result<()> {
        let data = self.data;
        self.counted(step, cluster, |cluster| {
            let before = cluster.info(node, MISSES);
            let retries = Some(data.verify(cluster.store.address(node))?);
            let misses = cluster.info(node, MISSES).zip(before);
            Ok(Counts { retries, cold_reads: misses.map(|(now, then)| now.saturating_sub(then)) })
        })
    }

    fn timed(
        &mut self,
        step: &str,
        cluster: &mut Cluster,
        work: impl FnOnce(&mut Cluster) -> Result<()>,
    ) -> Result<()> {
        self.counted(step, cluster, |cluster| work(cluster).map(|()| Counts::default()))
    }

    /// Runs a step and adds its row, also if it fails.
    fn counted(
        &mut self,
        step: &str,
        cluster: &mut Cluster,
        work: impl FnOnce(&mut Cluster) -> Result<Counts>,
    ) -> Result<()> {
        let started = Instant::now();
        let mut outcome = work(cluster);
        let seconds = started.elapsed().as_secs_f64();
        let mut row = Row { step: step.into(), seconds, ..Row::default() };
        // The end of a node explains a broken connection, and an OOM kill explains that end.
        outcome = cluster.store.check_running().and(outcome);
        for (index, cgroup) in self.cgroups.iter().enumerate() {
            row.anonymous_bytes_peak[index] = cgroup.take_peak_bytes();
            let kills = cgroup.oom_kills()?;
            row.oom_kills += kills;
            if kills > 0 {
                outcome = Err(anyhow::anyhow!("{} was killed at its memory limit", ROLES[index]));
            }
        }
        match &outcome {
            Ok(counts) => row.counts = *counts,
            Err(error) => row.error = Some(format!("{error:#}")),
        }
        let peak = row.anonymous_bytes_peak.into_iter().max().unwrap_or(0) >> 20;
        eprintln!("{step}: {} s, at most {peak} MiB in a process", number(seconds));
        self.rows.push(row);
        outcome.map(drop).context(step.to_owned())
    }
}
