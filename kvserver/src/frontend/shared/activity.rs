//! What clients have done since the node's monitor last collected it. `Stats` holds the lock.
//!
//! A request costs a few additions. Names are built only for sampled and for slow requests.

use std::collections::BTreeMap;
use std::time::Duration;

use squall_health::{Kind, SlowRequests, Workload};
use squall_kvserver_core::command::{Call, Random, flag};
use squall_resp::Frame;

use crate::latency::{Histogram, Stage, StageTimes};

/// A later reply counts as none. This is the default election timeout, so failovers count.
const LATE: Duration = Duration::from_millis(500);
/// The errors for which the cluster is at fault.
const FAILURES: [&str; 4] = ["CLUSTERDOWN", "UNCERTAIN", "TRYAGAIN", "DISKFULL"];
/// The gap between samples grows by one with this many commands, so their cost is logarithmic.
const GAP_COMMANDS: u64 = 128;
const NAME_BYTES_MAX: usize = 96;
const LARGE_BYTES: usize = 512 * 1024;
const LARGE_COLLECTION_BYTES: usize = 64 * 1024;

/// A request that has just ended.
pub(crate) struct Completed<'a> {
    pub calls: &'a [Call],
    pub replies: &'a [Frame],
    pub took: Duration,
    pub times: &'a Option<StageTimes>,
    pub client: &'a dyn Fn() -> String,
}

/// The outcomes of the commands that need the cluster.
#[derive(Default)]
pub(crate) struct Outcomes {
    pub answered: u64,
    /// By how long they waited, in steps of 100 ms.
    pub unanswered: BTreeMap<Duration, u64>,
}

#[derive(Default)]
pub(crate) struct Activity {
    pub latency: Histogram,
    pub outcomes: Outcomes,
    pub workload: Workload,
    /// The commands that the samples stand for, and how many more pass before the next sample.
    sampled: u64,
    gap: u64,
    draws: u64,
}

impl Activity {
    #[inline]
    pub fn count(&mut self, request: &Completed) {
        let Some(first) = request.calls.first() else { return };
        let count = request.calls.len() as u64;
        self.latency.record(request.took);
        if first.spec.action.local.is_none() {
            if request.took >= LATE || request.has_error(&FAILURES) {
                let waited = Duration::from_millis(request.took.as_millis() as u64 / 100 * 100);
                *self.outcomes.unanswered.entry(waited).or_default() += count;
            } else {
                self.outcomes.answered += count;
            }
        }
        self.workload.commands += count;
        while let Some(from_end) = self.workload.commands.checked_sub(self.sampled + self.gap + 1) {
            self.sample(request, &request.calls[(count - 1 - from_end) as usize]);
        }
    }

    #[cold]
    fn sample(&mut self, request: &Completed, call: &Call) {
        let (weight, Workload { by_client, by_command, by_key, .. }) =
            (self.gap + 1, &mut self.workload);
        *by_client.entry(shown((request.client)().as_bytes())).or_default() += weight;
        *by_command.entry(call.spec.name.into()).or_default() += weight;
        if let Some(key) = first_key(call) {
            *by_key.entry(key).or_default() += weight;
        }
        self.sampled += weight;
        self.draws += 1;
        // A fixed gap could always hit the same one of several clients that take turns.
        self.gap = Random(self.draws).below((self.sampled / GAP_COMMANDS * 2 + 1) as usize) as u64;
    }

    /// Counts a slow request under the result of [`Completed::cause`].
    pub fn count_slow(&mut self, request: &Completed, (cause, call): (Kind, &Call)) {
        let took_us = request.took.as_micros() as u64;
        let describe = |count| SlowRequests {
            cause,
            command: call.spec.name.into(),
            count,
            took_us,
            end_ms: super::unix_time().as_millis() as u64,
            key: first_key(call).unwrap_or_default(),
            client: shown((request.client)().as_bytes()),
        };
        match self.workload.slow_of(cause, call.spec.name) {
            Some(slow) if slow.took_us >= took_us => slow.count += 1,
            Some(slow) => *slow = describe(slow.count + 1),
            None => self.workload.slow.push(describe(1)),
        }
    }

    pub fn take_workload(&mut self) -> Workload {
        (self.sampled, self.gap) = (0, 0);
        std::mem::take(&mut self.workload)
    }
}

impl Completed<'_> {
    #[inline]
    fn has_error(&self, codes: &[&str]) -> bool {
        let [Frame::Error(text), ..] = self.replies else { return false };
        codes.iter().any(|code| text.starts_with(code))
    }

    /// Returns the likely cause of a slow request, and the command to name. `None` for a command
    /// that the connection runs itself, such as `SAVE`.
    #[cold]
    pub fn cause(&self) -> Option<(Kind, &Call)> {
        let first = self.calls.first().filter(|call| call.spec.action.local.is_none())?;
        // The stages begin when the request has reached a leader.
        let before_stages = self.times.map(|times| self.took.saturating_sub(times.total()));
        let dominates = |stage| self.times.is_some_and(|times| times.of(stage) > self.took / 2);
        let culprit = self.calls.iter().zip(self.replies).find_map(|(call, reply)| {
            let (is_string, bytes) = (matches!(reply, Frame::Bulk(_)), reply.encoded_bytes_min());
            let has_large_argument = call.args.iter().any(|argument| argument.len() >= LARGE_BYTES);
            let computed = self.times.is_none() || dominates(Stage::Apply);
            let kind = match () {
                _ if call.spec.has(flag::KEY_PATTERN) => Kind::Keys,
                _ if has_large_argument || (is_string && bytes >= LARGE_BYTES) => Kind::LargeValue,
                _ if call.spec.has(flag::LUA) && computed => Kind::Script,
                _ if !is_string && bytes >= LARGE_COLLECTION_BYTES => Kind::LargeCollection,
                _ => return None,
            };
            Some((kind, call))
        });
        Some(match culprit {
            _ if self.has_error(&FAILURES[..2]) => (Kind::LeaderWait, first),
            Some(culprit) => culprit,
            None if before_stages > Some((self.took / 2).max(LATE / 2)) => {
                (Kind::LeaderWait, first)
            }
            None if dominates(Stage::Wal) => (Kind::SlowDisk, first),
            None if dominates(Stage::Quorum) => (Kind::SlowReplication, first),
            None => (Kind::Busy, first),
        })
    }
}

fn first_key(call: &Call) -> Option<String> {
    let pattern = call.args.get(1).filter(|_| call.spec.has(flag::KEY_PATTERN));
    pattern.or_else(|| call.all().flat_map(Call::keys).next()).map(|key| shown(key))
}

/// Shortens a name, and escapes what a terminal must not receive.
fn shown(name: &[u8]) -> String {
    let (kept, rest) = name.split_at(name.len().min(NAME_BYTES_MAX));
    let mut text = String::new();
    for chunk in kept.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() { text.extend(letter.escape_debug()) } else { text.push(letter) }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    // Long keys often share their start, and must not add up to one hot key.
    let tail = &rest[rest.len().saturating_sub(1024)..];
    if rest.is_empty() { text } else { format!("{text}…{:08x}", crc32c::crc32c(tail)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_weigh_pipelines_and_single_commands_alike() {
        let (mut activity, calls) = (Activity::default(), vec![Call::of("get", &["a".into()]); 30]);
        let round = [("pipeline", 30)].into_iter().chain([("single", 1); 10]);
        for (name, count) in round.cycle().take(50_000) {
            let (calls, took, client) = (&calls[..count], Duration::ZERO, &|| name.to_owned());
            activity.count(&Completed { calls, replies: &[], took, times: &None, client });
        }
        assert!(activity.draws < 1500);
        let Workload { commands, by_client, .. } = activity.take_workload();
        assert!((68..82).contains(&(100 * by_client["pipeline"] / commands)), "{by_client:?}");
    }

    #[test]
    fn names_stay_distinct_and_printable() {
        assert_eq!(shown(b"\xe9\x94\xae\x1b[2J\xff"), r"键\u{1b}[2J\xff");
        assert_ne!(shown(&[b'a'; 200]), shown(&[b'a'; 201]));
    }
}
