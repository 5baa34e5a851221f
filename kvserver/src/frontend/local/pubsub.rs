//! Publish and subscribe, and `MONITOR`. Both span all nodes.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};

use squall_kvserver_core::command::Topic;

use super::prelude::*;

/// Nodes report their commands for this long after a monitor has asked.
const MONITOR_LEASE: Duration = Duration::from_secs(4);
/// A monitor sees this much of an argument.
const SHOWN_BYTES_MAX: usize = 64 * 1024;
/// How long a subscription waits for a leader: long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(2);
const LEADER_RETRY: Duration = Duration::from_millis(100);
/// Above every entry of the log, and below the index that a plain `PUBLISH` is given.
const UNKNOWN_INDEX: u64 = u64::MAX - 1;

/// What one connection listens to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Bytes>; 3],
    pub is_monitor: bool,
    lease_renewed: Option<Instant>,
    /// Some began without a leader; see [`join_log`].
    lacks_index: bool,
}

impl Subscriptions {
    pub fn counts(&self) -> [usize; 3] {
        [self.names[0].len(), self.names[1].len(), self.names[2].len()]
    }

    pub fn is_listening(&self) -> bool {
        self.is_monitor || self.counts() != [0; 3]
    }

    fn confirmation(&self, topic: Topic, word: &str, name: Option<&Bytes>) -> Frame {
        let [channels, patterns, shards] = self.counts();
        let count = if topic == Topic::Shard { shards } else { channels + patterns };
        Frame::Push(vec![topic.label(word), name.into(), count.into()])
    }
}

pub fn subscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    let started = Instant::now();
    let mut index = front.cluster.committed_index();
    while index.is_none() && !subscriptions.lacks_index && started.elapsed() < LEADER_WAIT {
        std::thread::sleep(LEADER_RETRY);
        index = front.cluster.committed_index();
    }
    subscriptions.lacks_index |= index.is_none();
    let (first, after_index) = (trailing.len(), index.unwrap_or(UNKNOWN_INDEX));
    for name in paced(&args[1..]).map(|name| Bytes::copy_from_slice(name)) {
        if subscriptions.names[topic as usize].insert(name.clone()) {
            lock(&front.hub.subscribers).add(topic, &name, client, after_index);
        }
        trailing.push(subscriptions.confirmation(topic, "subscribe", Some(&name)));
    }
    Ok(trailing.remove(first))
}

/// Lets subscriptions that began without a leader receive the messages of entries. Only a leader
/// knows which entries are past. Returns how soon to call this again.
pub fn join_log(connection: &mut Connection) -> Option<Duration> {
    let subscriptions = &mut connection.subscriptions;
    if subscriptions.lacks_index
        && let Some(index) = connection.front.cluster.committed_index()
    {
        subscriptions.lacks_index = false;
        for (topic, names) in Topic::ALL.into_iter().zip(&subscriptions.names) {
            for name in paced(names) {
                lock(&connection.front.hub.subscribers).add(topic, name, &connection.client, index);
            }
        }
    }
    subscriptions.lacks_index.then_some(LEADER_RETRY)
}

pub fn unsubscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let (first, subscriptions) = (connection.trailing.len(), &mut connection.subscriptions);
    let names = if args.len() > 1 {
        args[1..].to_vec()
    } else {
        subscriptions.names[topic as usize].iter().cloned().collect()
    };
    for name in paced(&names) {
        subscriptions.names[topic as usize].remove(name);
        lock(&connection.front.hub.subscribers).remove(topic, name, connection.client.id);
        connection.trailing.push(subscriptions.confirmation(topic, "unsubscribe", Some(name)));
    }
    Ok(if names.is_empty() {
        subscriptions.confirmation(topic, "unsubscribe", None)
    } else {
        connection.trailing.remove(first)
    })
}

pub fn leave_all(connection: &mut Connection) {
    let (mut subscribers, id) = (lock(&connection.front.hub.subscribers), connection.client.id);
    subscribers.monitors.remove(&id);
    for (topic, names) in
        Topic::ALL.into_iter().zip(std::mem::take(&mut connection.subscriptions).names)
    {
        names.iter().for_each(|name| subscribers.remove(topic, name, id));
    }
}

/// Returns the sum of all nodes' results for each request.
fn totals(front: &FrontEnd, requests: impl Iterator<Item = Frame>) -> Vec<Frame> {
    sums(&front.everywhere(requests))
}

fn sums(results: &[Vec<Frame>]) -> Vec<Frame> {
    results.iter().map(|results| numbers(results).fold(0, i64::saturating_add).into()).collect()
}

pub fn numbers(results: &[Frame]) -> impl Iterator<Item = i64> {
    results
        .iter()
        .filter_map(|result| if let Frame::Integer(number) = result { Some(*number) } else { None })
}

pub fn request(call: &Call, sends: bool) -> Frame {
    let topic = if call.spec.has(flag::SHARDED) { Topic::Shard } else { Topic::Channel };
    array!["publish", topic as i64, call.args[1].clone(), sends.then(|| call.args[2].clone())]
}

/// Executes `PUBLISH` and `SPUBLISH` outside the log.
#[inline(never)]
pub fn publish(front: &FrontEnd, calls: &[Call]) -> Vec<Frame> {
    let requests = calls.iter().map(|call| request(call, true));
    sums(&front.everywhere_by(|requests| front.cluster.publish(requests), requests))
}

/// Counts the receivers of messages that an entry of the log will publish.
pub fn receivers<'a>(front: &FrontEnd, calls: impl Iterator<Item = &'a Call>) -> Vec<Frame> {
    totals(front, calls.map(|call| request(call, false)))
}

fn names(front: &FrontEnd, topic: Topic) -> BTreeSet<Bytes> {
    let lists = front.everywhere([array!["channels", topic as i64]]).into_iter().flatten();
    let names =
        lists.flat_map(|list| if let Frame::Array(names) = list { names } else { Vec::new() });
    paced(names)
        .filter_map(|name| if let Frame::Bulk(name) = name { Some(name) } else { None })
        .collect()
}

pub fn channels(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let names = names(connection.front, topic);
    let pattern = args.get(2).map_or(&b"*"[..], |pattern| pattern);
    Ok(offload_if(names.len() * pattern.len() >= LONG_COST, || {
        Frame::bulks(names.iter().filter(|name| glob::matches(pattern, name)))
    }))
}

pub fn numpat(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(names(connection.front, Topic::Pattern).len().into())
}

pub fn numsub(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let counts =
        totals(connection.front, args[2..].iter().map(|name| array!["numsub", topic as i64, name]));
    Ok(Frame::array(args[2..].iter().zip(counts).flat_map(|(name, count)| [name.into(), count])))
}

pub fn monitor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.subscriptions.is_monitor = true;
    lock(&connection.front.hub.subscribers)
        .monitors
        .insert(connection.client.id, connection.client.clone());
    renew_monitor(connection);
    Ok(Frame::OK)
}

/// Keeps the nodes reporting to a monitor, and returns how soon to call this again.
pub fn renew_monitor(connection: &mut Connection) -> Option<Duration> {
    let (interval, subscriptions) = (MONITOR_LEASE / 4, &mut connection.subscriptions);
    if subscriptions.is_monitor
        && subscriptions.lease_renewed.is_none_or(|at| at.elapsed() >= interval)
    {
        subscriptions.lease_renewed = Some(Instant::now());
        connection.front.everywhere([array!["monitor", MONITOR_LEASE.as_millis() as u64]]);
    }
    subscriptions.is_monitor.then_some(interval)
}

#[cold]
pub fn show(connection: &Connection, call: &Call) {
    if !call.spec.has(flag::ADMIN) {
        let request = array![array![
            "show",
            monitor_line(connection.database.into(), &connection.session.peer, call)
        ]];
        connection.front.hub.respond(&request);
        connection.front.cluster.broadcast(&request, false);
    }
}

/// Returns the arguments without passwords.
pub fn redacted(call: &Call) -> impl Iterator<Item = &[u8]> {
    let is_secret = |at: usize| match call.spec.action.local {
        Some(Local::Auth) => at > 0,
        Some(Local::AclSetuser) => at > 1,
        Some(Local::Migrate) => squall_kvserver_core::command::migrate::is_secret(&call.args, at),
        Some(Local::Hello) => {
            call.args[at.saturating_sub(2)..at].iter().any(|word| is(word, "AUTH"))
        }
        Some(Local::ConfigSet) => {
            at > 0 && ["requirepass", "masterauth"].iter().any(|name| is(&call.args[at - 1], name))
        }
        _ => false,
    };
    call.args
        .iter()
        .enumerate()
        .map(move |(at, argument)| if is_secret(at) { b"(redacted)" } else { &argument[..] })
}

pub fn monitor_line(database: usize, source: &dyn Display, call: &Call) -> Frame {
    let now = unix_time();
    let mut line = format!("{}.{:06} [{database} {source}]", now.as_secs(), now.subsec_micros());
    for argument in paced(call.all().flat_map(redacted)) {
        line += " \"";
        for byte in argument.iter().take(SHOWN_BYTES_MAX) {
            match byte {
                b'\'' => line.push('\''),
                7 => line += "\\a",
                8 => line += "\\b",
                _ => _ = write!(line, "{}", byte.escape_ascii()),
            }
        }
        line.push('"');
    }
    Frame::Status(line.into())
}
