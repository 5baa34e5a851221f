//! Clients of collections, scripts, queues, pub/sub, caches, documents, ids and users.
//!
//! A seed has one workload, which keeps it cheap, and its plan may add `lists`. No check assumes
//! that a request with an unknown outcome is over: it may run at any later time, so the final state
//! is read at one moment.

mod caches;
mod client;
mod documents;
mod drills;
mod floor;
mod ids;
mod leavers;
mod lists;
mod locks;
mod messages;
mod queues;
mod sleepers;
mod streams;
mod users;

pub(crate) use self::lists::Lists;

use self::client::Client;
use crate::clients::is_idle_time;
use crate::cluster::Cluster;
use crate::lock;
use squall_kvserver::features;
use squall_sim::Process;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Prefix of keys that watchers must not see: those of other databases and of stopped scripts.
const UNSEEN: &str = "unseen";
/// Makes an endless script cheap.
const LIMIT_STEPS: &[&str] = &["CONFIG", "SET", "script-steps-max", "20000"];
/// Any client sometimes disconnects while its next request is in progress.
const LEAVING_CHANCE: f64 = 0.02;
const LEAVING_AFTER: Range<Duration> = Duration::from_micros(1)..Duration::from_millis(10);

/// The error describes a violation.
type Verdict<T = ()> = Result<T, String>;

trait Workload: Send + Sync {
    fn clients(&self) -> usize;

    /// Returns the feature level that the final check needs.
    fn level(&self) -> u32 {
        features::TYPES
    }

    /// Returns the commands that each client needs done before its first step.
    fn setup(&self) -> &[&[&str]] {
        &[]
    }

    /// Runs one operation of the client with this number.
    fn step(&self, number: usize, client: &mut Client) -> Verdict;

    /// Checks the final state, after the faults and the clients have ended.
    fn check(&self, client: &mut Client) -> Verdict;
}

/// Two light workloads in one seed. Neither has a setup.
struct Both<A, B>(A, B);

impl<A: Workload, B: Workload> Workload for Both<A, B> {
    fn clients(&self) -> usize {
        self.0.clients() + self.1.clients()
    }

    fn level(&self) -> u32 {
        self.0.level().max(self.1.level())
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        match number.checked_sub(self.0.clients()) {
            None => self.0.step(number, client),
            Some(number) => self.1.step(number, client),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        self.0.check(client).and_then(|()| self.1.check(client))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Queues,
    Locks,
    Streams,
    Messages,
    Caches,
    IdsAndUsers,
}

impl Kind {
    /// Any six consecutive seeds have all kinds.
    pub(crate) fn of(seed: u64) -> Self {
        [Self::Messages, Self::Queues, Self::Locks, Self::Streams, Self::Caches, Self::IdsAndUsers]
            [(seed % 6) as usize]
    }
}

pub(crate) struct Running {
    workload: Arc<dyn Workload>,
    clients: Vec<Process>,
    sleepers: Option<sleepers::Sleepers>,
}

impl Running {
    pub(crate) fn start(kind: Kind, cluster: &Arc<Cluster>) -> Self {
        let workload: Arc<dyn Workload> = match kind {
            Kind::Queues => Arc::new(Both(queues::Queues::default(), leavers::Leavers::default())),
            Kind::Locks => Arc::new(locks::Locks::default()),
            Kind::Streams => Arc::new(streams::Streams::default()),
            Kind::Messages => Arc::new(messages::Messages::default()),
            Kind::Caches => {
                Arc::new(Both(caches::Caches::default(), documents::Documents::default()))
            }
            Kind::IdsAndUsers => Arc::new(Both(ids::Ids::default(), users::Users)),
        };
        let sleepers = (kind == Kind::Queues).then(|| sleepers::Sleepers::start(cluster));
        Self { sleepers, ..Self::of(workload, cluster) }
    }

    pub(crate) fn start_lists(lists: Arc<Lists>, cluster: &Arc<Cluster>) -> Self {
        Self::of(lists, cluster)
    }

    fn of(workload: Arc<dyn Workload>, cluster: &Arc<Cluster>) -> Self {
        let hosts = cluster.clients.iter().cycle().take(workload.clients());
        let clients = hosts.enumerate().map(|(number, host)| {
            let (workload, cluster) = (Arc::clone(&workload), Arc::clone(cluster));
            host.start("workload", move || {
                if let Err(violation) = work(&*workload, &cluster, number) {
                    cluster.traffic.fail(violation);
                }
            })
        });
        Self { clients: clients.collect(), workload, sleepers: None }
    }

    /// Waits for the clients and checks the final state. `Traffic::stop` must be set.
    pub(crate) fn finish(self, cluster: &Arc<Cluster>) -> Verdict {
        for client in &self.clients {
            client.wait();
        }
        // A member that is lost from the start keeps the level down. A client that has ended at a
        // violation leaves its records incomplete.
        if cluster.checker.level() < self.workload.level()
            || !lock(&cluster.traffic.invalid_replies).is_empty()
        {
            return Ok(());
        }
        let client = &mut Client::new(cluster, self.clients.len());
        for command in self.workload.setup() {
            client.retry(|client| client.call(command))?;
        }
        if let Some(sleepers) = self.sleepers {
            sleepers.wake(client)?;
        }
        self.workload.check(client)?;
        let unseen = cluster.traffic.changes.find(UNSEEN);
        unseen.map_or(Ok(()), |change| Err(format!("a watcher of database 0 received {change}")))
    }
}

fn is_working_time(cluster: &Cluster) -> bool {
    !cluster.traffic.stop.load(Relaxed) && !is_idle_time(&cluster.world)
}

fn work(workload: &dyn Workload, cluster: &Arc<Cluster>, number: usize) -> Verdict {
    let (client, mut setup) = (&mut Client::new(cluster, number), workload.setup());
    while !cluster.traffic.stop.load(Relaxed) {
        if is_idle_time(&cluster.world) {
            client.pause(1_000);
        } else if let [command, rest @ ..] = setup {
            if client.call(command)?.is_ok() {
                setup = rest;
            }
        } else {
            if client.random.chance(LEAVING_CHANCE) {
                client.next_timeout = Some(client.random.duration(LEAVING_AFTER));
            }
            workload.step(number, client)?;
        }
    }
    Ok(())
}
