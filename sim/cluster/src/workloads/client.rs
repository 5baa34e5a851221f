//! A workload's Redis client: it changes nodes after a failure, and classifies each outcome.

use super::Verdict;
use crate::clients::connect;
use crate::cluster::Cluster;
use redis::{Connection, RedisResult, Value, cmd};
use squall_sim::Random;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Longer than most faults: each unknown outcome weakens the checks.
const TIMEOUT: Duration = Duration::from_secs(15);
const ATTEMPTS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The request has had no effect, and will have none.
    Refused,
    /// It may have run, or run later.
    Unknown,
}

pub(super) type Outcome<T = Value> = Result<T, Failure>;

pub(super) struct Client {
    pub cluster: Arc<Cluster>,
    pub random: Random,
    /// The database for all following requests.
    pub database: u8,
    /// Replaces the timeout of the next request.
    pub next_timeout: Option<Duration>,
    /// The following requests have keys of several slots.
    pub crosses_slots: bool,
    node: usize,
    /// With its selected database.
    connection: Option<(Connection, u8)>,
}

impl Client {
    pub fn new(cluster: &Arc<Cluster>, number: usize) -> Self {
        let (random, cluster) =
            (cluster.world.random(&format!("workload {number}")), Arc::clone(cluster));
        Self {
            cluster,
            random,
            database: 0,
            next_timeout: None,
            crosses_slots: false,
            node: number,
            connection: None,
        }
    }

    /// Returns another client of the same node.
    pub fn twin(&self) -> Self {
        Self::new(&self.cluster, self.node)
    }

    /// Returns a word that no other call returns.
    pub fn token(&self) -> String {
        format!("t{}", self.cluster.traffic.token())
    }

    pub fn pause(&mut self, ms_max: u64) {
        std::thread::sleep(self.random.duration(Duration::ZERO..Duration::from_millis(ms_max)));
    }

    pub fn change_node(&mut self) {
        (self.connection, self.node) = (None, self.node + 1);
    }

    pub fn call(&mut self, command: &[&str]) -> Verdict<Outcome> {
        self.pipeline(&[command])
    }

    pub fn transaction(&mut self, commands: &[&[&str]]) -> Verdict<Outcome> {
        self.pipeline(&[&[&["MULTI"][..]], commands, &[&["EXEC"]]].concat())
    }

    /// Repeats a request until it succeeds, which it must without faults.
    pub fn retry<T>(
        &mut self,
        mut request: impl FnMut(&mut Self) -> Verdict<Outcome<T>>,
    ) -> Verdict<T> {
        for _ in 0..ATTEMPTS_MAX {
            if let Ok(reply) = request(self)? {
                return Ok(reply);
            }
        }
        Err(format!("without faults a request failed {ATTEMPTS_MAX} times"))
    }

    /// Waits for a published message. After `None` the connection is unusable.
    pub fn receive(&mut self) -> Option<Value> {
        self.connection.as_mut()?.0.recv_response().ok()
    }

    /// Returns the connection. After an I/O error the caller must change the node.
    pub fn open(&mut self) -> RedisResult<&mut Connection> {
        let (mut connection, selected) = match self.connection.take() {
            Some(open) => open,
            None => (connect(&self.cluster.traffic, self.node)?, 0),
        };
        connection.set_read_timeout(self.next_timeout.take().or(Some(TIMEOUT)))?;
        if selected != self.database {
            cmd("SELECT").arg(self.database).exec(&mut connection)?;
        }
        Ok(&mut self.connection.insert((connection, self.database)).0)
    }

    /// Whether the node may refuse the keys of this request, because it knows no feature level 7.
    fn may_not_cross(&self) -> bool {
        self.crosses_slots && self.cluster.checker.allows_cross_slot_error()
    }

    /// A partition whose leader the node does not reach counts as having no scripts.
    fn may_miss_scripts(&self) -> bool {
        let Cluster { checker, traffic, .. } = &*self.cluster;
        traffic.is_disturbed.load(Relaxed) && !checker.partitions().is_empty()
    }

    /// Returns the outcome of the last command.
    fn pipeline(&mut self, commands: &[&[&str]]) -> Verdict<Outcome> {
        let failure = match self.open().map(|connection| exchange(connection, commands)) {
            Ok(Ok(reply)) => return Ok(Ok(reply)),
            Ok(Err(error)) => match (error.code(), error.detail().unwrap_or_default()) {
                (Some("BUSYGROUP"), _) => return Ok(Ok(Value::Okay)),
                (_, text) if text.contains("unlike its draft") => return Err(error.to_string()),
                (Some("CROSSSLOT"), _) if self.may_not_cross() => Failure::Refused,
                (None | Some("UNCERTAIN"), _) => Failure::Unknown,
                (Some("CLUSTERDOWN" | "TRYAGAIN" | "DISKFULL"), _) => Failure::Refused,
                (Some("NOSCRIPT"), _) if self.may_miss_scripts() => Failure::Refused,
                (_, text) if text.contains("too long to have been kept") => Failure::Unknown,
                (_, text) if text.contains("needs feature level") => Failure::Refused,
                (_, text) if text.contains("script-steps-max") => Failure::Refused,
                _ => return Err(format!("unexpected error {error} for {commands:?}")),
            },
            Err(_) => Failure::Refused,
        };
        self.change_node();
        self.pause(500);
        Ok(Err(failure))
    }
}

fn exchange(connection: &mut Connection, commands: &[&[&str]]) -> RedisResult<Value> {
    let packed =
        commands.iter().flat_map(|words| cmd(words[0]).arg(&words[1..]).get_packed_command());
    connection.send_packed_command(&packed.collect::<Vec<u8>>())?;
    commands.iter().try_fold(Value::Nil, |_, _| connection.recv_response())?.extract_error()
}

/// Returns the strings and numbers of a reply, depth first.
pub(super) fn words(reply: &Value) -> Vec<String> {
    match reply {
        Value::Nil => Vec::new(),
        Value::Array(items) => items.iter().flat_map(words).collect(),
        Value::BulkString(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Value::Int(number) => vec![number.to_string()],
        other => vec![format!("{other:?}")],
    }
}

/// Returns the [`words`] of each item of an array.
pub(super) fn parts<const N: usize>(reply: &Value) -> Verdict<[Vec<String>; N]> {
    let parts: Vec<_> = reply.as_sequence().unwrap_or_default().iter().map(words).collect();
    parts.try_into().map_err(|_| format!("expected {N} items: {reply:?}"))
}
