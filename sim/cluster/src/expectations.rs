//! The checks of scenarios that need a quiet cluster: see [`Expectation`].

use crate::clients::{connect, connect_within};
use crate::cluster::{Cluster, Member};
use crate::faults::write_within;
use crate::plan::{Expectation, Target};
use crate::splits;
use redis::{Connection, Value, cmd};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

/// They are open only in a run that asks for the topology.
pub const SENTINEL_PORT: u16 = 26379;
pub const CLUSTER_PORT: u16 = 7379;

const TIMEOUT: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(100);
/// Watchers follow database 0 only.
const SIDE_DATABASE: u8 = 3;

/// The error describes a violation.
type Verdict = Result<(), Box<dyn std::error::Error>>;

pub fn check(cluster: &Arc<Cluster>, expectation: Expectation) {
    cluster.world.count_fault("expectation");
    let verdict = match expectation {
        Expectation::JobsOutlive(node) => jobs_outlive(cluster, node),
        Expectation::NoElection(time) => no_election(cluster, time),
        Expectation::Readiness => powered(cluster).try_for_each(|member| is_ready(cluster, member)),
        Expectation::FairEviction => eviction_is_fair(cluster),
        Expectation::CachesOutliveSplit(count) => caches_outlive_split(cluster, count),
        Expectation::LanProgress(limit) => lan_progresses(cluster, limit),
    };
    if let Err(violation) = verdict {
        cluster.fail(format!("{expectation:?}: {violation}"));
    }
}

fn powered(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.working().into_iter().map(Arc::as_ref).filter(|member| member.host.is_up())
}

fn select(cluster: &Cluster, member: &Member, database: u8) -> redis::RedisResult<Connection> {
    let mut connection = connect_within(&cluster.traffic, member.id as usize - 1, TIMEOUT)?;
    cmd("SELECT").arg(database).exec(&mut connection)?;
    Ok(connection)
}

fn jobs_outlive(cluster: &Arc<Cluster>, node: Target) -> Verdict {
    const WORKERS: usize = 3;
    const JOBS: [&str; 5] = ["a", "b", "c", "d", "e"];
    const RETURN_POLLS: usize = 100;
    let (doomed, key) = (cluster.find(node), format!("jobs-{}", cluster.traffic.token()));
    let mut workers = Vec::new();
    for _ in 0..WORKERS {
        let mut worker = select(cluster, doomed, SIDE_DATABASE)?;
        worker.send_packed_command(&cmd("BLPOP").arg(&key).arg(0).get_packed_command())?;
        workers.push(worker);
    }
    sleep(Duration::from_secs(1));
    cluster.power_off(doomed, Duration::from_secs(5));
    let survivor = powered(cluster).next().ok_or("no node has power")?;
    let producer = &mut select(cluster, survivor, SIDE_DATABASE)?;
    cmd("RPUSH").arg(&key).arg(&JOBS[..]).exec(producer)?;
    let mut left: Vec<String> = Vec::new();
    for _ in 0..RETURN_POLLS {
        left = cmd("LRANGE").arg(&key).arg(0).arg(-1).query(producer)?;
        if left == JOBS {
            return Ok(());
        }
        sleep(POLL);
    }
    Err(format!("of the jobs that were pushed after node {} died, {left:?} are left", doomed.id))?
}

fn lan_progresses(cluster: &Cluster, limit: Duration) -> Verdict {
    if cluster.traffic.is_lan && !write_within(cluster, limit) {
        Err("no write succeeded in that time")?;
    }
    Ok(())
}

fn caches_outlive_split(cluster: &Arc<Cluster>, count: usize) -> Verdict {
    const SEAL_POLLS: usize = 300;
    let key = format!("cached-{}", cluster.traffic.token());
    let mut caches = Vec::new();
    for member in powered(cluster) {
        let mut reader = select(cluster, member, SIDE_DATABASE)?;
        let mut receiver = select(cluster, member, SIDE_DATABASE)?;
        let id: u64 = cmd("CLIENT").arg("ID").query(&mut receiver)?;
        cmd("SUBSCRIBE").arg("__redis__:invalidate").exec(&mut receiver)?;
        cmd("CLIENT").arg(("TRACKING", "ON", "REDIRECT", id)).exec(&mut reader)?;
        cmd("GET").arg(&key).exec(&mut reader)?;
        caches.push((member.id, reader, receiver));
    }
    let before = cluster.checker.partitions().len();
    splits::split(cluster, SIDE_DATABASE, count);
    let is_sealed = |_| {
        sleep(POLL);
        cluster.checker.partitions().len() > before
    };
    if !(0..SEAL_POLLS).any(is_sealed) {
        Err("the split does not begin")?;
    }
    splits::require_completion(cluster).map_or(Ok(()), Err)?;
    let member = powered(cluster).next().ok_or("no node has power")?;
    cmd("SET").arg(&key).arg(1).exec(&mut select(cluster, member, SIDE_DATABASE)?)?;
    for (id, _reader, mut receiver) in caches {
        let (_, _, keys): (Value, Value, Option<Vec<String>>) =
            redis::from_redis_value(receiver.recv_response()?)?;
        // Over slow links a node may fail to prove in time that it is current.
        if keys.as_ref().map_or(cluster.traffic.is_lan, |keys| *keys != [key.as_str()]) {
            Err(format!("node {id} has invalidated {keys:?} instead of {key}"))?;
        }
    }
    Ok(())
}

fn no_election(cluster: &Cluster, time: Duration) -> Verdict {
    let terms = || {
        let groups = cluster.checker.partitions().into_iter().chain([cluster.checker.clone()]);
        Vec::from_iter(groups.map(|group| group.term()))
    };
    let questions = [
        (CLUSTER_PORT, cmd("CLUSTER").arg("SLOTS").get_packed_command()),
        (SENTINEL_PORT, cmd("SENTINEL").arg("MASTERS").get_packed_command()),
    ];
    let mut clients = Vec::new();
    for member in powered(cluster) {
        for (port, question) in &questions {
            let (password, host) = (&cluster.traffic.password, member.host.address());
            let client = redis::Client::open(format!("redis://:{password}@{host}:{port}/"))?;
            clients.push((client.get_connection_with_timeout(TIMEOUT)?, question));
        }
    }
    let (before, until) = (terms(), cluster.world.now() + time);
    while cluster.world.now() < until {
        for (client, question) in &mut clients {
            client.send_packed_command(question)?;
        }
        for (client, _) in &mut clients {
            client.recv_response()?.extract_error()?;
        }
        sleep(POLL);
    }
    match terms() {
        after if after == before => Ok(()),
        after => Err(format!("without faults the terms have risen from {before:?} to {after:?}"))?,
    }
}

fn is_ready(cluster: &Cluster, member: &Member) -> Verdict {
    let failed = |what: &str| format!("node {} fails {what}", member.id);
    let connection = &mut connect(&cluster.traffic, member.id as usize - 1)?;
    cmd("PING").exec(connection).map_err(|error| failed(&format!("PING: {error}")))?;
    let role: Vec<Value> = cmd("ROLE").query(connection)?;
    if role[0] != Value::BulkString(b"master".to_vec()) {
        Err(failed("ROLE"))?;
    }
    cmd("SCRIPT").arg("EXISTS").arg("0".repeat(40)).exec(connection)?;
    connection.as_pubsub().subscribe("news")?;

    let mut admin = TcpStream::connect(cluster.traffic.config.node(member.id)?.admin_address())?;
    admin.set_read_timeout(Some(TIMEOUT))?;
    admin.write_all(b"GET /readyz HTTP/1.1\r\nHost: node\r\n\r\n")?;
    let mut response = String::new();
    admin.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(failed(&response))? }
}

/// The policy is `volatile-lru`, so that the keys of the other clients stay.
fn eviction_is_fair(cluster: &Cluster) -> Verdict {
    const SESSIONS: usize = 10;
    const PAGES_MAX: usize = 300;
    const ROUNDS: usize = 40;
    const PAGES_PER_ROUND: usize = 5;
    let member = powered(cluster).next().ok_or("no node has power")?;
    let (pages, sessions) =
        (&mut select(cluster, member, 0)?, &mut select(cluster, member, SIDE_DATABASE)?);
    let write = |connection: &mut Connection, key: String| {
        cmd("SETEX").arg(key).arg(86_400).arg("v".repeat(200)).exec(connection)
    };
    let names = Vec::from_iter((0..SESSIONS).map(|number| format!("session{number}")));
    let mut fill = redis::pipe();
    for page in 0..PAGES_MAX {
        fill.cmd("SETEX").arg(format!("page{page}")).arg(86_400).arg("v".repeat(200));
    }
    fill.exec(pages)?;
    sleep(Duration::from_secs(1));
    names.iter().try_for_each(|name| write(sessions, name.clone()))?;
    let info: redis::InfoDict = cmd("INFO").arg("memory").query(pages)?;
    let used_bytes: u64 = info.get("used_memory").ok_or("INFO lacks used_memory")?;
    let limit = |bytes: u64| {
        cmd("CONFIG").arg(("SET", "maxmemory-policy", "volatile-lru", "maxmemory", bytes)).clone()
    };
    limit(used_bytes).exec(pages)?;
    let mut left = SESSIONS;
    for round in 0..ROUNDS {
        (0..PAGES_PER_ROUND).try_for_each(|page| write(pages, format!("page{round}-{page}")))?;
        let values: Vec<Option<String>> = cmd("MGET").arg(&names).query(sessions)?;
        left = values.iter().flatten().count();
        sleep(POLL);
    }
    let info: redis::InfoDict = cmd("INFO").arg("stats").query(pages)?;
    let evicted: usize = info.get("evicted_keys").ok_or("INFO lacks evicted_keys")?;
    limit(0).exec(pages)?;
    match left == SESSIONS && evicted >= ROUNDS * PAGES_PER_ROUND / 2 {
        true => Ok(()),
        false => {
            Err(format!("{evicted} keys are evicted, and {left} of {SESSIONS} hot ones stay"))?
        }
    }
}
