//! Measures the *serial share*: the CPU time that a request takes on the one worker that has the
//! ordered work, divided by all that it takes in redis-server. Its inverse bounds what any number
//! of cores can give.
//!
//! That worker gets one processor. The other workers, the followers and the load share a second.

use super::{LOADS, start};
use crate::cluster::{Cluster, Load, Route};
use crate::figures::alternate;
use crate::program::{allowed_cpus, pin_this_thread};
use crate::report::progress;
use crate::servers::Options;
use crate::store::contender::Server;
use crate::store::partitions::Results;
use crate::store::session::Session;
use crate::wait::check_stop;
use anyhow::{Context, Result, ensure};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::{Pid, gettid};
use std::process::Command;
use std::{fs, thread};

/// Eight workers have the clients. Without spare threads, the first one keeps its thread.
const LAUNCHER: [&str; 3] = ["env", "SQUALL_STEADY_WORKERS=9", "SQUALL_SPARE_THREADS=0"];
const MAIN_WORKER_THREAD: &str = "squall-0";

/// A server's counters, or their growth for each request.
#[derive(Clone, Copy, Default)]
struct Counters {
    requests: f64,
    /// Of the leader's first worker, or of all threads of redis-server.
    serial_us: f64,
    /// Of the busier follower.
    follower_us: f64,
    entries: f64,
    syncs: f64,
    handovers: f64,
}

pub fn run(session: &Session, results: &mut Results) -> Result<()> {
    let [own_cpu, shared_cpu, ..] = allowed_cpus()[..] else {
        eprintln!("SKIPPED: the serial share: there is only one processor\n");
        return Ok(());
    };
    // The servers and the load generators inherit this thread's processor and policy.
    let pinned = || {
        pin_this_thread(&[shared_cpu])?;
        forbid_preemption_at_wakeups()?;
        measure(session, own_cpu, results)
    };
    thread::scope(|scope| scope.spawn(pinned).join().expect("it does not panic"))
}

fn measure(session: &Session, own_cpu: usize, results: &mut Results) -> Result<()> {
    progress("starting the servers");
    let Some(mut redis) = start(session, Server::Redis, Options::default())? else {
        eprintln!("SKIPPED: the serial share: it needs redis-server\n");
        return Ok(());
    };
    let options = Options { launcher: LAUNCHER.map(Into::into).into(), ..Options::default() };
    let mut squall = start(session, Server::Squall, options)?.context("kvserver")?;
    let leader = squall.store.leader()?;
    let main_worker = find_thread(squall.store.processes()[leader], MAIN_WORKER_THREAD)?;
    pin(main_worker, own_cpu)?;
    pin(redis.store.processes()[0], own_cpu)?;

    for (name, load) in LOADS {
        let labels = [Server::Redis, Server::Squall].map(|it| it.label().to_owned()).into_iter();
        let all = alternate(name, labels, 1..=session.arguments.rounds(), |index| match index {
            0 => per_request(session, &mut redis, load, read_redis).map(Some),
            _ => per_request(session, &mut squall, load, |it| read_squall(it, leader, main_worker))
                .map(Some),
        });
        check_stop()?;
        if let Some(failure) = all.iter().find_map(|it| it.failure.as_ref()) {
            anyhow::bail!("{name}: {failure}");
        }
        let share = all[1].ratio_to(&all[0], |it| it.serial_us.max(it.follower_us));
        results.add_ratio(&format!("serial share ÷ redis-server: {name}"), share);
        results.add_rounds(&format!("{name}: redis-server, µs"), all[0].select(|it| it.serial_us));
        let mut add = |what: &str, figure: fn(&Counters) -> f64| {
            let rounds = all[1].select(figure);
            // Reads have no entries.
            if rounds.iter().all(|value| *value < f64::from(load.clients * load.pipeline + 1)) {
                results.add_rounds(&format!("{name}: {what}"), rounds);
            }
        };
        add("the leader's first worker, µs", |it| it.serial_us);
        add("a follower, µs", |it| it.follower_us);
        add("hand-overs between workers", |it| it.handovers);
        add("commands in an entry", |it| 1.0 / it.entries);
        add("commands in a sync", |it| 1.0 / it.syncs);
    }
    Ok(())
}

fn per_request(
    session: &Session,
    cluster: &mut Cluster,
    load: Load,
    read: impl Fn(&Cluster) -> Result<Counters>,
) -> Result<Counters> {
    let before = read(cluster)?;
    cluster.measure(&session.programs, load, Route::Leader, session.arguments.seconds())?;
    let after = read(cluster)?;
    cluster.settle()?;
    let each =
        |of: fn(&Counters) -> f64| (of(&after) - of(&before)) / (after.requests - before.requests);
    Ok(Counters {
        requests: 1.0,
        serial_us: each(|it| it.serial_us),
        follower_us: each(|it| it.follower_us),
        entries: each(|it| it.entries),
        syncs: each(|it| it.syncs),
        handovers: each(|it| it.handovers),
    })
}

fn read_redis(redis: &Cluster) -> Result<Counters> {
    Ok(Counters {
        requests: redis.info(0, "total_commands_processed").context("INFO")? as f64,
        serial_us: redis.cpu_time()?.as_secs_f64() * 1e6,
        ..Counters::default()
    })
}

fn read_squall(squall: &Cluster, leader: usize, main_worker: u32) -> Result<Counters> {
    let processes = squall.store.processes();
    let followers = squall.nodes().filter(|node| *node != leader);
    let followers = followers.map(|node| crate::load::cpu_time_of(processes[node]));
    let followers = followers.collect::<Result<Vec<_>>>()?;
    let schedstat = format!("/proc/{}/task/{main_worker}/schedstat", processes[leader]);
    let running_ns = fs::read_to_string(&schedstat).context(schedstat)?;
    let running_ns: f64 = running_ns.split(' ').next().unwrap_or_default().parse()?;
    Ok(Counters {
        requests: squall.counter(leader, "redis_commands")?,
        serial_us: running_ns / 1e3,
        follower_us: followers.into_iter().max().unwrap_or_default().as_secs_f64() * 1e6,
        entries: squall.status(leader, "applied").context("/status")? as f64,
        syncs: squall.counter(leader, "log_syncs")?,
        handovers: squall.counter(leader, "worker_remote_wakeups")?,
    })
}

fn find_thread(process: u32, name: &str) -> Result<u32> {
    let mut threads = fs::read_dir(format!("/proc/{process}/task"))?.flatten();
    let has_name = |thread: &fs::DirEntry| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|own| own.trim_end() == name)
    };
    let thread = threads.find(has_name).with_context(|| format!("no thread is called {name}"))?;
    Ok(thread.file_name().to_string_lossy().parse()?)
}

/// Selects SCHED_BATCH. Otherwise each thread that wakes on the shared processor interrupts another
/// in the middle of its clients, which it would not do with a core of its own.
fn forbid_preemption_at_wakeups() -> Result<()> {
    let mut chrt = Command::new("chrt");
    let status = chrt.args(["--batch", "--pid", "0", &gettid().to_string()]).status();
    let status = status.context("starting chrt, which is part of util-linux")?;
    ensure!(status.success(), "chrt: {status}");
    Ok(())
}

fn pin(thread: u32, cpu: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(cpu)?;
    Ok(sched_setaffinity(Pid::from_raw(thread as i32), &set)?)
}
