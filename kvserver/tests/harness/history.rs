//! Clients that operate on a few registers through all nodes, and record a history for the
//! linearizability check.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::linearizability::{Entry, Model, Verdict, check};
use super::{Cluster, Redis, Reply, eventually};

const CLIENTS: usize = 6;
/// Few, so that operations on one register often overlap.
pub const REGISTERS: u64 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// More than any history of these tests needs.
const SEARCH_STEPS_MAX: u64 = 50_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Values are never repeated.
    Write(u64),
    Read(Option<u64>),
    /// Compare-and-swap. Its result may be unknown.
    Replace {
        expected: u64,
        value: u64,
        held: Option<bool>,
    },
    /// Writes a value that may expire at any later time, and must then stay expired.
    WriteExpiring(u64),
    /// Whether there was a value, if that is known.
    Delete(Option<bool>),
    Watch {
        client: u64,
    },
    /// A transaction that was not aborted: nothing was written since the client's `WATCH`.
    Commit {
        client: u64,
        value: u64,
    },
}

struct Register;

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    value: Option<u64>,
    expires: bool,
    /// A bit for each client that has watched since the last write.
    watchers: u8,
}

impl State {
    fn step(self, operation: Operation) -> Option<State> {
        let written = |value| State { value, ..State::default() };
        let if_held = |held: Option<bool>, holds: bool, value| {
            held.is_none_or(|held| held == holds).then_some(if holds {
                written(value)
            } else {
                self
            })
        };
        match operation {
            Operation::Write(value) => Some(written(Some(value))),
            Operation::WriteExpiring(value) => {
                Some(State { expires: true, ..written(Some(value)) })
            }
            Operation::Read(seen) => (seen == self.value).then_some(self),
            Operation::Replace { expected, value, held } => {
                if_held(held, self.value == Some(expected), Some(value))
            }
            Operation::Delete(held) => if_held(held, self.value.is_some(), None),
            Operation::Watch { client } => {
                Some(State { watchers: self.watchers | 1 << client, ..self })
            }
            Operation::Commit { client, value } => {
                (self.watchers & 1 << client != 0).then_some(written(Some(value)))
            }
        }
    }
}

impl Model for Register {
    type State = State;
    type Operation = Operation;

    fn initial(&self) -> State {
        State::default()
    }

    fn step(&self, state: &State, operation: &Operation) -> Option<State> {
        let expired = state.expires.then_some(State { value: None, expires: false, ..*state });
        state.step(*operation).or_else(|| expired?.step(*operation))
    }
}

#[test]
fn model_rejects_a_missed_deletion_and_a_revived_key() {
    use Operation::{Commit, Delete, Read, Watch, Write, WriteExpiring};
    let is_legal = |history: &[Operation]| {
        history
            .iter()
            .try_fold(State::default(), |state, next| Register.step(&state, next))
            .is_some()
    };
    let (watch, commit) = (Watch { client: 1 }, Commit { client: 1, value: 9 });
    assert!(is_legal(&[WriteExpiring(1), watch, Read(None), Delete(Some(false)), commit]));
    assert!(!is_legal(&[watch, Write(1), Delete(Some(true)), commit]));
    assert!(!is_legal(&[WriteExpiring(1), Read(None), Read(Some(1))]));
}

type Histories = BTreeMap<u64, Vec<Entry<Operation>>>;

pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Histories>>,
}

#[derive(Default)]
struct Shared {
    nodes: Mutex<Vec<SocketAddr>>,
    password: Option<&'static str>,
    /// `WATCH` of an absent key needs a feature level.
    watches: bool,
    stopping: AtomicBool,
    done: AtomicU64,
    errors: Mutex<Vec<String>>,
}

impl Clients {
    /// Starts clients of these nodes, of any feature level.
    pub fn start(nodes: &[SocketAddr]) -> Clients {
        Clients::spawn(Shared { nodes: nodes.to_vec().into(), ..Shared::default() })
    }

    /// Starts clients of all nodes, which also use `WATCH`, and waits until they make progress.
    pub fn of(cluster: &Cluster, password: Option<&'static str>) -> Clients {
        cluster.wait_for_all_features();
        let nodes = Mutex::new(cluster.ids().iter().map(|id| cluster.redis_address(*id)).collect());
        let clients =
            Clients::spawn(Shared { nodes, password, watches: true, ..Shared::default() });
        clients.wait_for_operations(100);
        clients
    }

    fn spawn(shared: Shared) -> Clients {
        let (shared, started) = (Arc::new(shared), Instant::now());
        let client = |number: usize| {
            let shared = shared.clone();
            thread::spawn(move || work(number as u64, &shared, started))
        };
        Clients { threads: (0..CLIENTS).map(client).collect(), shared }
    }

    /// Replaces the node list. Clients of other nodes reconnect.
    pub fn use_nodes(&self, nodes: &[SocketAddr]) {
        *self.shared.nodes.lock().unwrap() = nodes.to_vec();
    }

    /// Returns the error replies. A disconnect between two requests is not an error.
    pub fn errors(&self) -> Vec<String> {
        self.shared.errors.lock().unwrap().clone()
    }

    /// Waits for this many more successful operations.
    #[track_caller]
    pub fn wait_for_operations(&self, more: u64) {
        let goal = self.shared.done.load(Ordering::SeqCst) + more;
        eventually("the clients get on", || {
            (self.shared.done.load(Ordering::SeqCst) >= goal).then_some(())
        });
    }

    /// Stops the clients and checks their history. Returns the number of successful operations.
    #[track_caller]
    pub fn check(self) -> u64 {
        self.shared.stopping.store(true, Ordering::SeqCst);
        let mut histories = Histories::new();
        for thread in self.threads {
            for (register, operations) in thread.join().unwrap() {
                histories.entry(register).or_default().extend(operations);
            }
        }
        for (register, history) in histories {
            match check(&Register, &history, SEARCH_STEPS_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => {
                    panic!("the history of register {register} was too long to check")
                }
                Verdict::Illegal { longest } => {
                    let rest: Vec<_> = (0..history.len())
                        .filter(|at| !longest.contains(at))
                        .map(|at| &history[at])
                        .collect();
                    panic!(
                        "register {register}: no order explains these: {:#?}",
                        &rest[..rest.len().min(20)]
                    );
                }
            }
        }
        self.shared.done.load(Ordering::SeqCst)
    }
}

fn work(number: u64, shared: &Shared, started: Instant) -> Histories {
    let Shared { nodes, password, watches, stopping, done, errors } = shared;
    let mut random = fastrand::Rng::with_seed(number);
    let mut watched = None;
    let now = || started.elapsed().as_nanos() as u64;
    let mut histories = Histories::new();
    let mut seen: BTreeMap<u64, u64> = BTreeMap::new();
    let mut connection: Option<(SocketAddr, Redis)> = None;
    for round in 1.. {
        if stopping.load(Ordering::SeqCst) {
            break;
        }
        let known = nodes.lock().unwrap().clone();
        connection = connection.filter(|(address, _)| known.contains(address));
        if connection.is_none() {
            let address = known[(number + round) as usize % known.len()];
            connection = Redis::connect_as(address, *password).ok().map(|redis| (address, redis));
            watched = None;
        }
        let Some((_, redis)) = &mut connection else {
            thread::sleep(RETRY_PAUSE);
            continue;
        };
        let commits = watched.take_if(|_| random.u8(..6) == 0);
        let register = commits.unwrap_or(random.u64(..REGISTERS));
        let key = format!("history:{register}");
        let value = round * CLIENTS as u64 + number;
        // A recently seen value often still matches.
        let expected = seen.get(&register).copied();
        let (lines, begun) = match (random.u8(..9), expected) {
            _ if commits.is_some() => (
                format!("MULTI\nSET {key} {value}\nEXEC"),
                Operation::Commit { client: number, value },
            ),
            (0, _) => (format!("SET {key} {value}"), Operation::Write(value)),
            (1, _) => (
                format!("SET {key} {value} PX {}", random.u8(1..40)),
                Operation::WriteExpiring(value),
            ),
            (2, _) => (format!("DEL {key}"), Operation::Delete(None)),
            (3 | 4, Some(expected)) => (
                format!("SET {key} {value} IFEQ {expected}"),
                Operation::Replace { expected, value, held: None },
            ),
            (5 | 6, _) if *watches && watched.is_none() => {
                watched = Some(register);
                (format!("WATCH {key}"), Operation::Watch { client: number })
            }
            _ => (format!("GET {key}"), Operation::Read(None)),
        };
        let commands: Vec<Vec<String>> =
            lines.lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
        let called = now();
        let reply = redis.pipeline(&commands).ok().and_then(|mut replies| replies.pop());
        let returned = now();
        let refused = |text: &str| text.starts_with("CLUSTERDOWN") || text.starts_with("DISKFULL");
        let operation = match (&reply, begun) {
            (None | Some(Reply::Error(_)), Operation::Read(_) | Operation::Watch { .. }) => None,
            (Some(Reply::Nil), Operation::Commit { .. }) => None,
            (Some(Reply::Error(text)), _) if refused(text) => None,
            (None | Some(Reply::Error(_)), begun) => Some((begun, None)),
            (Some(reply), Operation::Read(_)) => {
                let value = (*reply != Reply::Nil).then(|| reply.text().parse().unwrap());
                seen.extend(value.map(|value| (register, value)));
                Some((Operation::Read(value), Some(returned)))
            }
            (Some(reply), Operation::Delete(_)) => {
                Some((Operation::Delete(Some(reply.integer() == 1)), Some(returned)))
            }
            (Some(reply), Operation::Replace { expected, value, .. }) => {
                let held = Some(*reply != Reply::Nil);
                Some((Operation::Replace { expected, value, held }, Some(returned)))
            }
            (Some(_), _) => Some((begun, Some(returned))),
        };
        if let Some((operation, returned)) = operation {
            done.fetch_add(u64::from(returned.is_some()), Ordering::SeqCst);
            histories.entry(register).or_default().push(Entry { operation, called, returned });
        }
        if let Some(Reply::Error(text)) = &reply {
            errors.lock().unwrap().push(text.clone());
        }
        if !matches!(&reply, Some(reply) if !matches!(reply, Reply::Error(_))) {
            connection = None;
            thread::sleep(RETRY_PAUSE);
        }
        // Leaves CPU time to the cluster, and keeps the history short.
        thread::sleep(Duration::from_millis(15));
    }
    histories
}
