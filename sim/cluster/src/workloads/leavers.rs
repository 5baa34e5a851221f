//! Workers that send a blocking command and disconnect at any moment: they must take nothing.
//!
//! A worker runs on its node's host, so the node sees the end of the connection before it could
//! reply. Over a network that end may be late, and the element is then lost, as in Redis.

use super::client::{Client, parts, words};
use super::{Verdict, Workload, lock};
use crate::cluster::{Cluster, Member};
use redis::cmd;
use squall_sim::Process;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const JOBS: [&str; 3] = ["a", "b", "c"];
const WORKERS_MAX: u64 = 4;
const AUTH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the final check waits a moment for elements that are still on their way back.
const CHECKS_MAX: usize = 100;

#[derive(Debug, Clone, Copy)]
enum Queue {
    List,
    Move,
    Sorted,
    Group,
}

impl Queue {
    fn take(self, key: &str) -> String {
        match self {
            Queue::List => format!("BLPOP {key} 0"),
            Queue::Move => format!("BLMOVE {key} {{{key}}}-moved LEFT LEFT 0"),
            Queue::Sorted => format!("BZMPOP 0 1 {key} MIN COUNT 2"),
            Queue::Group => format!("XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS {key} >"),
        }
    }

    fn add<'a>(self, key: &'a str, job: &'a str) -> Vec<&'a str> {
        match self {
            Queue::List | Queue::Move => vec!["RPUSH", key, job],
            Queue::Sorted => vec!["ZADD", key, "0.1", job],
            Queue::Group => vec!["XADD", key, "*", "job", job],
        }
    }

    /// Returns the jobs that the next worker would get.
    fn ready(self, key: &str, client: &mut Client) -> Verdict<Vec<String>> {
        let mut read = |command: &[&str]| {
            client.retry(|client| client.call(command)).map(|reply| words(&reply))
        };
        let found = match self {
            Queue::List | Queue::Move => read(&["LRANGE", key, "0", "-1"])?,
            Queue::Sorted => read(&["ZRANGE", key, "0", "-1"])?,
            Queue::Group => {
                let group = read(&["XINFO", "GROUPS", key])?;
                let last = group.iter().skip_while(|word| *word != "last-delivered-id").nth(1);
                let last = last.ok_or_else(|| format!("{key} has no group: {group:?}"))?;
                read(&["XRANGE", key, &format!("({last}"), "+"])?
            }
        };
        Ok(found.into_iter().filter(|word| JOBS.contains(&word.as_str())).collect())
    }

    /// Checks that `BLMOVE` and a consumer group have kept the jobs that have not returned. The
    /// group delivers its other jobs for that.
    fn check_kept(self, key: &str, client: &mut Client) -> Verdict {
        let mut read = |commands: [&[&str]; 2]| {
            parts::<2>(&client.retry(|client| client.transaction(&commands))?)
        };
        match self {
            Queue::List | Queue::Sorted => {}
            Queue::Move => {
                let moved = format!("{{{key}}}-moved");
                let mut jobs =
                    read([&["LRANGE", key, "0", "-1"], &["LRANGE", &moved, "0", "-1"]])?.concat();
                jobs.sort();
                require!(jobs == JOBS, "{key} and its destination have the jobs {jobs:?}");
            }
            Queue::Group => {
                let deliver = ["XREADGROUP", "GROUP", "g", "last", "STREAMS", key, ">"];
                let [_, pending] = read([&deliver, &["XPENDING", key, "g"]])?;
                let count = JOBS.len().to_string();
                require!(pending.first() == Some(&count), "{key} has lost a job: {pending:?}");
            }
        }
        Ok(())
    }
}

/// A queue whose jobs were acknowledged, and whose workers have all left.
struct Abandoned {
    queue: Queue,
    key: String,
    member: Arc<Member>,
    /// The run of the node that the workers were connected to. Elements can end with it.
    node: Process,
}

#[derive(Default)]
pub(super) struct Leavers(Mutex<Vec<Abandoned>>);

/// Sends `command` to a member from its own host, and disconnects after `stay`.
fn leave(cluster: &Cluster, member: &Member, command: &str, stay: Duration) -> io::Result<()> {
    let node = cluster.traffic.config.node(member.id).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(node.redis_address())?;
    stream.set_read_timeout(Some(AUTH_TIMEOUT))?;
    stream.write_all(&cmd("AUTH").arg(&cluster.traffic.password).get_packed_command())?;
    stream.read_exact(&mut [0; b"+OK\r\n".len()])?;
    stream.write_all(format!("{command}\r\n").as_bytes())?;
    std::thread::sleep(stay);
    Ok(())
}

impl Workload for Leavers {
    fn clients(&self) -> usize {
        1
    }

    fn step(&self, _: usize, client: &mut Client) -> Verdict {
        client.pause(1_000);
        let cluster = Arc::clone(&client.cluster);
        let member = Arc::clone(client.random.choice(&cluster.members));
        let queue = *client.random.choice(&[Queue::List, Queue::Move, Queue::Sorted, Queue::Group]);
        let key = format!("abandoned-{}", client.token());
        if cluster.checker.level() < squall_kvserver::features::SAFEGUARDS {
            return Ok(());
        }
        if matches!(queue, Queue::Group)
            && client.call(&["XGROUP", "CREATE", &key, "g", "0", "MKSTREAM"])?.is_err()
        {
            return Ok(());
        }
        let Some(node) = member.process().filter(|node| node.exit().is_none()) else {
            return Ok(());
        };
        let commands = JOBS.map(|job| queue.add(&key, job));
        let add = |client: &mut Client| client.transaction(&commands.each_ref().map(Vec::as_slice));
        // Jobs that are there already go to a worker that has left before its command ran.
        let added_first = if client.random.chance(0.3) { Some(add(client)?) } else { None };
        let stay_max = Duration::from_millis(if added_first.is_some() { 0 } else { 100 });
        if !member.host.is_up() {
            return Ok(());
        }
        let workers = (0..=client.random.below(WORKERS_MAX)).map(|_| {
            let stay = stay_max * client.random.below(101) as u32 / 100;
            let (cluster, own, take) =
                (Arc::clone(&cluster), Arc::clone(&member), queue.take(&key));
            // A worker that fails has left, too.
            member.host.start("leaver", move || _ = leave(&cluster, &own, &take, stay))
        });
        workers.collect::<Vec<_>>().iter().for_each(|worker| _ = worker.wait());
        if added_first.map_or_else(|| add(client), Ok)?.is_ok() {
            lock(&self.0).push(Abandoned { queue, key, member, node });
        }
        Ok(())
    }

    fn check(&self, client: &mut Client) -> Verdict {
        client.database = 0;
        for Abandoned { queue, key, member, node } in std::mem::take(&mut *lock(&self.0)) {
            // A node does not repeat a request that the cluster has forgotten, as it may have run.
            let must_be_whole = node.exit().is_none()
                && client.cluster.must_serve(&member)
                && !client.cluster.tuning.has_tiny_limits;
            let mut ready = queue.ready(&key, client)?;
            for _ in 0..CHECKS_MAX {
                if ready == JOBS || !must_be_whole {
                    break;
                }
                client.pause(1_000);
                ready = queue.ready(&key, client)?;
            }
            let is_in_order = ready.is_sorted_by(|first, second| first < second);
            require!(
                if must_be_whole { ready == JOBS } else { is_in_order },
                "workers of node {} left {queue:?} {key} without a job, and it has {ready:?}",
                member.id
            );
            queue.check_kept(&key, client)?;
        }
        Ok(())
    }
}
