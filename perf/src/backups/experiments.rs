//! The measurements of `backups_bench`, as `perf/backups.md` describes them.

use super::archive::Archive;
use super::link::Link;
use super::results::{LOADS, MIB, Results, Sample, Setup};
use super::{Sizes, TIED, WAIT};
use crate::cluster::{Cluster, Load, Route, Spec, period};
use crate::figures::{Rounds, alternate};
use crate::load::cpu_time_of;
use crate::program::{Programs, allowed_cpus, pin_this_thread};
use crate::report::{grouped, progress};
use crate::servers::{Host, Kind, Options};
use crate::wait::check_stop;
use anyhow::{Context, Result, bail, ensure};
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

const VOTERS: usize = 3;
/// Only the benchmark's own programs can reach its network.
const PASSWORD: &str = "backups-bench";
const WARM_UP_SECONDS: f64 = 0.2;
const LAG_INTERVAL: Duration = Duration::from_millis(100);
const RESTORES_MAX: u16 = 3;
/// Of the large data.
const VALUE_BYTES: u64 = 64 << 10;

pub struct Benchmark<'a> {
    pub sizes: Sizes,
    pub kvserver: &'a Path,
    pub disk: &'a Path,
    pub programs: Programs,
}

/// A running [`Setup`].
struct Contender {
    /// Precedes the cluster, so that the process ends before its folder is deleted.
    archive: Option<Archive>,
    /// The learners follow the voters.
    cluster: Cluster,
    link: Option<Link>,
    /// The processors of the voters and of the load.
    cpus: Vec<usize>,
}

impl Benchmark<'_> {
    pub fn run(&self) -> Result<Results> {
        progress("starting the servers");
        let mut all = Setup::ALL.iter().map(|it| self.start(*it)).collect::<Result<Vec<_>>>()?;
        let mut results = Results::default();
        for (name, load) in LOADS {
            results.writes.push((name, self.writes(&mut all, name, load)?));
        }
        for (name, load) in LOADS {
            progress(&format!("lag: {name} writes"));
            results.lag_s.push((name, self.lag(&mut all[Setup::SharedCores as usize], load)?));
        }
        progress("replay");
        results.replay_per_s = self.replay(&mut all[Setup::Without as usize])?;
        let archive = all[Setup::Archive as usize].archive.as_ref().expect("that setup has one");
        results.gaps = archive.gaps();
        results.peak_bytes.push(("10,000 keys of 64 bytes".into(), archive.peak_bytes()?));
        drop(all);

        let Sizes { data_mib, value_mib, .. } = self.sizes;
        for (values, value_bytes, size) in [
            (u64::from(data_mib) * MIB / VALUE_BYTES, VALUE_BYTES, "64 KiB".into()),
            (3, u64::from(value_mib) * MIB, format!("{value_mib} MiB")),
        ] {
            let label = format!("{} values of {size}", grouped(&values.to_string()));
            progress(&format!("memory: {label}"));
            results.peak_bytes.push((label, self.peak_bytes(values, value_bytes)?));
        }
        Ok(results)
    }

    fn start_cluster(&self, options: Options) -> Result<Cluster> {
        let (kind, program, disk) = (Kind::Squall, self.kvserver, self.disk);
        Cluster::start(Spec { kind, program, disk, partitions: 1, options, wait: WAIT })
    }

    fn start(&self, setup: Setup) -> Result<Contender> {
        let all = allowed_cpus();
        let [cpus, standby_cpus] = match setup {
            Setup::HalfOfCores | Setup::OwnCores => halves(&all),
            _ => [&all[..]; 2],
        };
        let mut options =
            Options { followers: VOTERS - 1, launcher: launcher(cpus), ..Options::default() };
        let mut link = None;
        if let Setup::SharedCores | Setup::OwnCores = setup {
            let round_trip = Duration::from_secs_f64(self.sizes.round_trip_ms / 1e3);
            let started = Link::start(setup as u8, round_trip, &launcher(standby_cpus), self.disk)?;
            options = with_standby(options, link.insert(started), self.sizes.learners.into());
        }
        let mut cluster = self.start_cluster(options)?;
        catch_up(&mut cluster)?;
        let leader = cluster.store.leader()?;
        let status = cluster.store.status(leader).context("the leader does not respond")?;
        let members = status["members"].as_array().into_iter().flatten();
        let learners = members.filter(|member| member["part"] == "learner").count();
        ensure!(VOTERS + learners == cluster.nodes().len(), "a standby node is not a learner");
        let archive = (setup == Setup::Archive).then(|| Archive::start(&cluster)).transpose()?;
        Ok(Contender { archive, cluster, link, cpus: cpus.into() })
    }

    /// Loads the setups in turn.
    fn writes(&self, all: &mut [Contender], name: &str, load: Load) -> Result<Vec<Rounds<Sample>>> {
        let labels = Setup::ALL.iter().map(|setup| setup.label().into());
        let mut warm_ups = 0..all.len();
        let results =
            alternate(&format!("{name} writes"), labels, 0..=self.sizes.rounds, |index| {
                check_stop()?;
                let seconds = warm_ups.next().map_or(self.sizes.seconds, |_| WARM_UP_SECONDS);
                self.sample(&mut all[index], load, seconds).map(Some)
            });
        match results.iter().find_map(|it| Some((&it.label, it.failure.as_ref()?))) {
            Some((label, failure)) => bail!("{name} writes: {label}: {failure}"),
            None => Ok(results),
        }
    }

    /// Measures one round. Its CPU times include the time to catch up after the load.
    fn sample(&self, contender: &mut Contender, load: Load, seconds: f64) -> Result<Sample> {
        let (first, before) = (revision(&mut contender.cluster)?, contender.cpu_times()?);
        let words = contender.load_arguments(load, seconds)?;
        let writes_per_s = self.write(&contender.cpus, &words)?;
        let index = catch_up(&mut contender.cluster)?;
        contender.archive.iter_mut().try_for_each(|archive| archive.wait_for_index(index))?;
        let (after, writes) = (contender.cpu_times()?, revision(&mut contender.cluster)? - first);
        let [leader_cpu_us, voters_cpu_us, others_cpu_us, link_cpu_us] =
            std::array::from_fn(|at| {
                after[at].saturating_sub(before[at]).as_secs_f64() * 1e6 / writes as f64
            });
        Ok(Sample { writes_per_s, leader_cpu_us, voters_cpu_us, others_cpu_us, link_cpu_us })
    }

    /// Runs the load generator on these processors. Returns the writes per second.
    fn write(&self, cpus: &[usize], words: &[String]) -> Result<f64> {
        let own = allowed_cpus();
        pin_this_thread(cpus)?;
        let figures = self.programs.store_load(words);
        pin_this_thread(&own)?;
        let figures = figures?;
        ensure!(figures.failures == 0, "{} writes have failed", figures.failures);
        Ok(figures.requests_per_s)
    }

    /// Under load, times repeatedly how long the learners take to apply what is committed.
    fn lag(&self, contender: &mut Contender, load: Load) -> Result<Vec<f64>> {
        let words = contender.load_arguments(load, 4.0 * self.sizes.seconds)?;
        let leader = contender.cluster.store.leader()?;
        let Contender { cluster, cpus, .. } = &*contender;
        let lag_s = thread::scope(|scope| {
            let writing = scope.spawn(|| self.write(cpus, &words));
            let mut lag_s = Vec::new();
            while lag_s.is_empty() || !writing.is_finished() {
                thread::sleep(LAG_INTERVAL);
                let started = Instant::now();
                let index = commit_index(cluster, leader)?;
                // At the same time, because each request crosses the link.
                let wait = |node| scope.spawn(move || wait_until_applied(cluster, node, index));
                for wait in Vec::from_iter(cluster.nodes().skip(VOTERS).map(wait)) {
                    wait.join().expect("it only waits")?;
                }
                lag_s.push(started.elapsed().as_secs_f64());
            }
            writing.join().expect("it only waits").map(|_| lag_s)
        })?;
        catch_up(&mut contender.cluster)?;
        Ok(lag_s)
    }

    /// Archives pipelined writes, and returns the rates at which restores replay them.
    fn replay(&self, contender: &mut Contender) -> Result<Vec<f64>> {
        let [_, (_, pipelined)] = LOADS;
        let words = contender.load_arguments(pipelined, 3.0 * self.sizes.seconds)?;
        let cluster = &mut contender.cluster;
        let mut archive = Archive::start(cluster)?;
        archive.wait_for_index(catch_up(cluster)?)?;
        let first = revision(cluster)?;
        self.write(&contender.cpus, &words)?;
        archive.wait_for_index(catch_up(cluster)?)?;
        let (url, last) = (archive.keep_first_snapshot()?, revision(cluster)?);

        let backup = cluster.store.file("backup").display().to_string();
        let restore = |_| {
            let started = Instant::now();
            cluster.kvctl(&["backup", "restore", "--from", &url, "--out", &backup])?;
            let per_s = (last - first) as f64 / started.elapsed().as_secs_f64();
            let restored = &cluster.kvctl(&["snapshot", "status", &backup])?["revision"];
            ensure!(*restored == last, "the restore has revision {restored} instead of {last}");
            fs::remove_file(&backup)?;
            Ok(per_s)
        };
        (0..self.sizes.rounds.min(RESTORES_MAX)).map(restore).collect()
    }

    /// Archives a node with random values, while a quarter of them is written again. Returns the
    /// peak memory of the backup process.
    fn peak_bytes(&self, values: u64, value_bytes: u64) -> Result<u64> {
        let mut cluster = self.start_cluster(Options::default())?;
        write_random(cluster.store.address(0), values, value_bytes)?;
        let mut archive = Archive::start(&cluster)?;
        archive.wait_until_following()?;
        write_random(cluster.store.address(0), (values / 4).max(1), value_bytes)?;
        archive.wait_for_index(catch_up(&mut cluster)?)?;
        archive.peak_bytes()
    }
}

impl Contender {
    fn load_arguments(&mut self, load: Load, seconds: f64) -> Result<Vec<String>> {
        Ok([self.cluster.load_arguments(load, Route::Leader)?, period(seconds).into()].concat())
    }

    /// Returns the CPU times so far, in the order of the fields of [`Sample`].
    fn cpu_times(&mut self) -> Result<[Duration; 4]> {
        let (leader, mut voters) = (self.cluster.store.leader()?, self.cluster.store.processes());
        let mut others = voters.split_off(VOTERS);
        others.extend(self.archive.iter().map(|archive| archive.running.child.id()));
        let link = Vec::from_iter(self.link.iter().map(|link| link.running.child.id()));
        let sum = |processes: &[u32]| -> Result<Duration> {
            processes.iter().copied().map(cpu_time_of).sum()
        };
        Ok([cpu_time_of(voters[leader])?, sum(&voters)?, sum(&others)?, sum(&link)?])
    }
}

/// Puts the voters at this end of the link, and adds learners at its other end.
fn with_standby(mut options: Options, link: &Link, learners: usize) -> Options {
    let here = Host { ip: link.here, launcher: options.launcher.clone() };
    options.hosts = [vec![here; VOTERS], vec![link.there.clone(); learners]].concat();
    options.followers += learners;
    options.password = Some(PASSWORD.into());
    options.settings += "standby_site=west\n";
    for node in 0..VOTERS + learners {
        let site = if node < VOTERS { "east" } else { "west" };
        options.settings += &format!("node{node}site={site}\n");
    }
    options
}

/// A single processor is in both.
fn halves(cpus: &[usize]) -> [&[usize]; 2] {
    let middle = cpus.len() / 2;
    [&cpus[..middle.max(1)], &cpus[middle..]]
}

/// Returns the words that confine a program to these processors. They also end a node with this
/// program: one that has lost its link would not finish an orderly stop.
fn launcher(cpus: &[usize]) -> Vec<OsString> {
    let list = Vec::from_iter(cpus.iter().map(usize::to_string)).join(",");
    TIED.into_iter().chain(["taskset", "--cpu-list", &list]).map(Into::into).collect()
}

/// Counts the writes so far.
fn revision(cluster: &mut Cluster) -> Result<u64> {
    let leader = cluster.store.leader()?;
    Ok(cluster.store.call(leader, &["REVISION"])?.parse()?)
}

fn commit_index(cluster: &Cluster, leader: usize) -> Result<u64> {
    cluster.status(leader, "commit").context("the leader does not respond")
}

fn wait_until_applied(cluster: &Cluster, node: usize, index: u64) -> Result<()> {
    WAIT.until("a learner to apply the log", || Ok(cluster.status(node, "applied") >= Some(index)))
        .map(drop)
}

/// Waits until every node has applied what is committed now. Returns that index.
fn catch_up(cluster: &mut Cluster) -> Result<u64> {
    let leader = cluster.store.leader()?;
    // A new leader may not have committed its first entry yet.
    let index = commit_index(cluster, leader)?.max(1);
    cluster.wait_until("the nodes to apply the log", |cluster| {
        Ok(cluster.nodes().all(|node| cluster.status(node, "applied") >= Some(index)))
    })?;
    Ok(index)
}

/// Sets the first `count` keys to random bytes, about 1 MiB at a time.
fn write_random(address: SocketAddr, count: u64, value_bytes: u64) -> Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WAIT.timeout))?;
    let mut value = vec![0; value_bytes as usize];
    for keys in Vec::from_iter(0..count).chunks((MIB / value_bytes).max(1) as usize) {
        check_stop()?;
        let mut request = format!("*{}\r\n$4\r\nMSET\r\n", 1 + 2 * keys.len()).into_bytes();
        for key in keys.iter().map(|number| format!("key:{number}")) {
            fastrand::fill(&mut value);
            write!(request, "${}\r\n{key}\r\n${value_bytes}\r\n", key.len())?;
            request.extend_from_slice(&value);
            request.extend_from_slice(b"\r\n");
        }
        stream.write_all(&request)?;
        let mut reply = String::new();
        BufReader::new(&stream).read_line(&mut reply)?;
        ensure!(reply == "+OK\r\n", "the reply to MSET is `{}`", reply.trim_end());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_share_a_processor_only_if_there_is_one() {
        assert_eq!(halves(&[2, 5, 7]), [&[2][..], &[5, 7]]);
        assert_eq!(halves(&[4]), [[4], [4]]);
    }
}
