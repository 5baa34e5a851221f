//! The latest requests that took long, as Redis' `SLOWLOG` tells them, and where each spent its time.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

use super::clients::lock;
use super::{Reply, parse_integer};
use crate::command::{SYNTAX_ERROR, wrong_arity};
use crate::latency::StageTimes;

/// How much of a key is kept, as in Redis.
const ARGUMENT_BYTES_MAX: usize = 128;
/// How many entries are told unless more are asked for.
const GET_DEFAULT: usize = 10;
/// The time that a write took to reach a leader is shown from this length on.
const LEADER_WAIT_MIN: Duration = Duration::from_millis(50);

const HELP: [&str; 7] = [
    "SLOWLOG <subcommand> [<arg>]. Subcommands are:",
    "GET [<count>]",
    "    The latest slow requests, 10 unless a count is given, -1 for all. Each has an id, its time, how many microseconds it",
    "    took, its command and first argument, the client's address and name, and the microseconds of each stage of a write.",
    "LEN",
    "    How many there are.",
    "RESET: forgets them.",
];

/// The slow requests of one node's clients.
#[derive(Debug)]
pub(super) struct SlowLog {
    threshold: Duration,
    entries_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Newest first.
    entries: VecDeque<Entry>,
    next_id: i64,
}

#[derive(Debug)]
struct Entry {
    id: i64,
    at: SystemTime,
    took: Duration,
    arguments: Vec<String>,
    peer: SocketAddr,
    client_name: String,
    times: Option<StageTimes>,
}

/// What is kept of a batch while it is executed, in case that it takes long: no copy is made before.
pub(super) struct Summary {
    name: Bytes,
    argument: Option<Bytes>,
    other_arguments: usize,
    other_commands: usize,
}

impl Summary {
    /// Of a batch, which is not empty.
    pub fn of(batch: &[Vec<Bytes>]) -> Self {
        let first = batch.first().map_or(&[][..], |command| command);
        Self {
            name: first.first().cloned().unwrap_or_default(),
            argument: first.get(1).cloned(),
            other_arguments: first.len().saturating_sub(2),
            other_commands: batch.len().saturating_sub(1),
        }
    }

    fn to_arguments(&self) -> Vec<String> {
        let text = |bytes: &Bytes| match bytes.len().checked_sub(ARGUMENT_BYTES_MAX) {
            None | Some(0) => String::from_utf8_lossy(bytes).into_owned(),
            Some(more) => {
                format!("{}... ({more} more bytes)", String::from_utf8_lossy(&bytes[..ARGUMENT_BYTES_MAX]))
            }
        };
        let more = |count: usize, what: &str| (count > 0).then(|| format!("... ({count} more {what})"));
        let mut arguments = vec![text(&self.name)];
        arguments.extend(self.argument.as_ref().map(text));
        arguments.extend(more(self.other_arguments, "arguments"));
        arguments.extend(more(self.other_commands, "commands"));
        arguments
    }
}

impl SlowLog {
    /// A log of the latest `entries_max` requests that took `threshold` or longer.
    pub fn new(threshold: Duration, entries_max: usize) -> Self {
        Self { threshold, entries_max, state: Mutex::default() }
    }

    /// Whether a request that took so long belongs here.
    pub fn wants(&self, took: Duration) -> bool {
        took >= self.threshold
    }

    /// Adds a request that has just ended.
    pub fn add(
        &self,
        took: Duration,
        summary: &Summary,
        times: Option<StageTimes>,
        peer: SocketAddr,
        client_name: String,
    ) {
        let arguments = summary.to_arguments();
        let mut state = lock(&self.state);
        let id = state.next_id;
        state.next_id += 1;
        state.entries.push_front(Entry {
            id,
            at: SystemTime::now(),
            took,
            arguments,
            peer,
            client_name,
            times,
        });
        state.entries.truncate(self.entries_max);
    }

    /// Answers `SLOWLOG`.
    pub fn answer(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let subcommand = arguments[1].to_ascii_lowercase();
        let mut state = lock(&self.state);
        match (subcommand.as_slice(), &arguments[2..]) {
            (b"get", operands @ ([] | [_])) => {
                let count = match operands.first().map(|count| parse_integer(count)) {
                    None => GET_DEFAULT,
                    Some(Some(-1)) => usize::MAX,
                    Some(Some(count)) if count >= 0 => count as usize,
                    Some(_) => return Err(Reply::error("ERR count should be greater than or equal to -1")),
                };
                Ok(Reply::Array(state.entries.iter().take(count).map(Entry::to_reply).collect()))
            }
            (b"len", []) => Ok(Reply::Integer(state.entries.len() as i64)),
            (b"reset", []) => {
                state.entries.clear();
                Ok(Reply::OK)
            }
            (b"help", []) => Ok(Reply::Array(HELP.map(|line| Reply::Status(line.into())).into())),
            (b"get" | b"len" | b"reset" | b"help", _) => {
                Err(wrong_arity(&format!("slowlog|{}", String::from_utf8_lossy(&subcommand))))
            }
            _ => Err(SYNTAX_ERROR),
        }
    }
}

impl Entry {
    fn to_reply(&self) -> Reply {
        let us = |time: Duration| Reply::Integer(time.as_micros() as i64);
        let at = self.at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
        let stages = self.times.iter().flat_map(StageTimes::iter).map(|(stage, time)| (stage.name(), time));
        let waited = self.times.map(|times| self.took.saturating_sub(times.total()));
        let waited = waited.filter(|waited| *waited >= LEADER_WAIT_MIN).map(|waited| ("leader", waited));
        let stages = stages.chain(waited);
        Reply::Array(vec![
            Reply::Integer(self.id),
            Reply::Integer(at),
            us(self.took),
            Reply::Array(self.arguments.iter().map(|text| Reply::bulk(text.clone())).collect()),
            Reply::bulk(self.peer.to_string()),
            Reply::bulk(self.client_name.clone()),
            Reply::Array(stages.flat_map(|(stage, time)| [Reply::bulk(stage), us(time)]).collect()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&str]) -> Vec<Bytes> {
        words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn the_latest_are_kept_and_told_newest_first() {
        let log = SlowLog::new(Duration::from_millis(10), 2);
        assert!(log.wants(Duration::from_millis(10)) && !log.wants(Duration::from_millis(9)));
        let peer = SocketAddr::from(([127, 0, 0, 1], 9));
        for key in ["a", "b", "c"] {
            let summary = Summary::of(&[command(&["SET", key, "secret", "NX"]), command(&["PING"])]);
            log.add(Duration::from_millis(12), &summary, None, peer, "me".into());
        }
        let ask = |words: &[&str]| log.answer(&command(words));
        assert_eq!(ask(&["SLOWLOG", "LEN"]), Ok(Reply::Integer(2)));
        let Ok(Reply::Array(entries)) = ask(&["slowlog", "get", "1"]) else { panic!("no array") };
        let [Reply::Array(fields)] = &entries[..] else { panic!("{entries:?}") };
        let words = ["SET", "c", "... (2 more arguments)", "... (1 more commands)"];
        assert_eq!((&fields[0], &fields[2]), (&Reply::Integer(2), &Reply::Integer(12_000)));
        assert_eq!(fields[3], Reply::Array(words.map(Reply::bulk).into()));
        assert_eq!(fields[4..], [Reply::bulk("127.0.0.1:9"), Reply::bulk("me"), Reply::Array(Vec::new())]);
        assert!(ask(&["SLOWLOG", "GET", "-2"]).is_err() && ask(&["SLOWLOG", "GET", "1", "2"]).is_err());
        assert_eq!(ask(&["SLOWLOG", "RESET"]), Ok(Reply::OK));
        assert_eq!(ask(&["SLOWLOG", "GET"]), Ok(Reply::Array(Vec::new())));
    }

    #[test]
    fn long_keys_are_cut() {
        let words = Summary::of(&[command(&["GET", &"x".repeat(130)])]).to_arguments();
        assert_eq!(words, ["GET".to_owned(), format!("{}... (2 more bytes)", "x".repeat(128))]);
    }
}
