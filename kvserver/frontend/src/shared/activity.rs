//! What clients have done since the node last collected it for its health report. `Stats` has
//! one for each worker.
//!
//! A request costs a few additions. Names are built only for sampled and for slow requests.

use std::collections::BTreeMap;
use std::time::Duration;

use squall_client::latency::{Histogram, Stage, StageTimes};
use squall_health::{Kind, SlowRequests, Workload};
use squall_kvserver_core::command::{Call, Random, flag};
use squall_resp::Frame;

use crate::unix_time;

/// A later reply counts as none. This is the default election timeout, so failovers count.
const LATE: Duration = Duration::from_millis(500);
/// The resolution of [`Outcomes::unanswered`].
const WAIT_STEP_MS: u64 = 100;
/// The codes of the errors for which the cluster is at fault: it lacks a leader, or resources.
const LEADER_FAILURES: [&str; 2] = ["CLUSTERDOWN", "UNCERTAIN"];
const RESOURCE_FAILURES: [&str; 2] = ["TRYAGAIN", "DISKFULL"];
/// The gap between samples grows by one with this many commands, so their cost is logarithmic.
const GAP_COMMANDS: u64 = 128;
/// A longer name is cut, and ends with a checksum of up to `CHECKSUM_BYTES_MAX` of its end.
const NAME_BYTES_MAX: usize = 96;
const CHECKSUM_BYTES_MAX: usize = 1024;
/// The sizes that explain a slow request.
const LARGE_VALUE_BYTES: usize = 512 * 1024;
const LARGE_COLLECTION_BYTES: usize = 64 * 1024;

/// A request that has just ended.
pub struct Completed<'a> {
    pub calls: &'a [Call],
    pub replies: &'a [Frame],
    pub took: Duration,
    /// The durations of its stages, if known.
    pub times: &'a Option<StageTimes>,
    /// Builds the client's label.
    pub client: &'a dyn Fn() -> String,
}

/// The likely cause of a slow request, and the command to name.
pub(super) struct Cause<'a> {
    kind: Kind,
    call: &'a Call,
}

/// The outcomes of the commands that need the cluster.
#[derive(Default)]
pub struct Outcomes {
    pub answered: u64,
    /// By how long they waited, in steps of 100 ms.
    pub unanswered: BTreeMap<Duration, u64>,
}

#[derive(Default)]
pub(crate) struct Activity {
    pub latency: Histogram,
    pub outcomes: Outcomes,
    pub workload: Workload,
    /// The commands of the workload that the samples stand for.
    sampled: u64,
    /// The commands that are skipped after those. Invariant between requests:
    /// `workload.commands <= sampled + gap`.
    gap: u64,
    /// The number of samples so far, which seeds the next gap.
    draws: u64,
}

impl Activity {
    #[inline]
    pub fn count(&mut self, request: &Completed) {
        let Some(first) = request.calls.first() else { return };
        let count = request.calls.len() as u64;
        self.latency.record(request.took);
        if first.spec.action.local.is_none() {
            self.outcomes.count(request, count);
        }
        let commands_before = self.workload.commands;
        self.workload.commands += count;
        while self.sampled + self.gap < self.workload.commands {
            let position = self.sampled + self.gap - commands_before;
            self.sample(request, &request.calls[position as usize]);
        }
    }

    /// Counts `call` for itself, and for the commands that were skipped before it.
    #[cold]
    fn sample(&mut self, request: &Completed, call: &Call) {
        let weight = self.gap + 1;
        let Workload { by_client, by_command, by_key, .. } = &mut self.workload;
        *by_client.entry(request.client_name()).or_default() += weight;
        *by_command.entry(call.spec.name.into()).or_default() += weight;
        if let Some(key) = first_key(call) {
            *by_key.entry(key).or_default() += weight;
        }
        self.sampled += weight;
        self.draws += 1;
        // A fixed gap could always hit the same one of several clients that take turns.
        let mean_gap = self.sampled / GAP_COMMANDS;
        self.gap = Random(self.draws).below((2 * mean_gap + 1) as usize) as u64;
    }

    /// Counts a slow request, and keeps the details of the slowest of its cause and command.
    pub(super) fn count_slow(&mut self, request: &Completed, Cause { kind, call }: Cause) {
        let took_us = request.took.as_micros() as u64;
        let describe = |count| SlowRequests {
            cause: kind,
            command: call.spec.name.into(),
            count,
            took_us,
            end_ms: unix_time().as_millis() as u64,
            key: first_key(call).unwrap_or_default(),
            client: request.client_name(),
        };
        match self.workload.slow_of(kind, call.spec.name) {
            Some(slow) if slow.took_us >= took_us => slow.count += 1,
            Some(slow) => *slow = describe(slow.count + 1),
            None => self.workload.slow.push(describe(1)),
        }
    }

    pub fn take_workload(&mut self) -> Workload {
        self.sampled = 0;
        self.gap = 0;
        std::mem::take(&mut self.workload)
    }
}

impl Outcomes {
    pub(super) fn add(&mut self, other: Outcomes) {
        self.answered += other.answered;
        for (waited, commands) in other.unanswered {
            *self.unanswered.entry(waited).or_default() += commands;
        }
    }

    #[inline]
    fn count(&mut self, request: &Completed, commands: u64) {
        if request.took >= LATE
            || request.has_error(&LEADER_FAILURES)
            || request.has_error(&RESOURCE_FAILURES)
        {
            let waited_ms = request.took.as_millis() as u64 / WAIT_STEP_MS * WAIT_STEP_MS;
            *self.unanswered.entry(Duration::from_millis(waited_ms)).or_default() += commands;
        } else {
            self.answered += commands;
        }
    }
}

impl<'a> Completed<'a> {
    /// Whether the first reply has one of these error codes. The cluster fails a batch as a whole.
    #[inline]
    fn has_error(&self, codes: &[&str]) -> bool {
        let [Frame::Error(text), ..] = self.replies else { return false };
        codes.iter().any(|code| text.starts_with(code))
    }

    fn client_name(&self) -> String {
        display_name((self.client)().as_bytes())
    }

    fn is_dominated_by(&self, stage: Stage) -> bool {
        self.times.is_some_and(|times| times.of(stage) > self.took / 2)
    }

    /// Returns why the request was slow. `None` for a command that the connection runs itself, such
    /// as `SAVE`.
    #[cold]
    pub(super) fn cause(&self) -> Option<Cause<'a>> {
        let first = self.calls.first().filter(|call| call.spec.action.local.is_none())?;
        if self.has_error(&LEADER_FAILURES) {
            return Some(Cause { kind: Kind::LeaderWait, call: first });
        }
        for (call, reply) in self.calls.iter().zip(self.replies) {
            if let Some(kind) = self.cause_in_call(call, reply) {
                return Some(Cause { kind, call });
            }
        }
        Some(Cause { kind: self.cause_in_cluster(), call: first })
    }

    /// Returns what makes this call expensive, if anything does.
    fn cause_in_call(&self, call: &Call, reply: &Frame) -> Option<Kind> {
        let is_string = matches!(reply, Frame::Bulk(_));
        let reply_bytes = reply.encoded_bytes_min();
        let has_large_value = (is_string && reply_bytes >= LARGE_VALUE_BYTES)
            || call.args.iter().any(|argument| argument.len() >= LARGE_VALUE_BYTES);
        let may_have_computed = self.times.is_none() || self.is_dominated_by(Stage::Apply);
        if call.spec.has(flag::KEY_PATTERN) {
            Some(Kind::Keys)
        } else if has_large_value {
            Some(Kind::LargeValue)
        } else if call.spec.has(flag::LUA) && may_have_computed {
            Some(Kind::Script)
        } else if !is_string && reply_bytes >= LARGE_COLLECTION_BYTES {
            Some(Kind::LargeCollection)
        } else {
            None
        }
    }

    fn cause_in_cluster(&self) -> Kind {
        // The stages begin when the request has reached a leader.
        let leader_wait = self.times.map(|times| self.took.saturating_sub(times.total()));
        if leader_wait.is_some_and(|wait| wait > self.took / 2 && wait > LATE / 2) {
            Kind::LeaderWait
        } else if self.is_dominated_by(Stage::Wal) {
            Kind::SlowDisk
        } else if self.is_dominated_by(Stage::Quorum) {
            Kind::SlowReplication
        } else {
            Kind::Busy
        }
    }
}

/// Returns the first key of a call, or the pattern of `KEYS`.
fn first_key(call: &Call) -> Option<String> {
    let pattern = call.args.get(1).filter(|_| call.spec.has(flag::KEY_PATTERN));
    let key = pattern.or_else(|| call.all().flat_map(Call::keys).next())?;
    Some(display_name(key))
}

/// Shortens a name, and escapes what a terminal must not receive.
fn display_name(name: &[u8]) -> String {
    let (kept, rest) = name.split_at(name.len().min(NAME_BYTES_MAX));
    let text = match str::from_utf8(kept) {
        Ok(plain) if kept.iter().all(|byte| (b' '..=b'~').contains(byte)) => plain.to_owned(),
        _ => escaped(kept),
    };
    if rest.is_empty() {
        return text;
    }
    // Long keys often share their start, and must not add up to one hot key.
    let end = &rest[rest.len().saturating_sub(CHECKSUM_BYTES_MAX)..];
    format!("{text}…{:08x}", crc32c::crc32c(end))
}

fn escaped(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() { text.extend(letter.escape_debug()) } else { text.push(letter) }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_weigh_pipelines_and_single_commands_alike() {
        let mut activity = Activity::default();
        let calls = vec![Call::of("get", &["a".into()]); 30];
        let round = [("pipeline", 30)].into_iter().chain([("single", 1); 10]);
        for (name, count) in round.cycle().take(50_000) {
            activity.count(&Completed {
                calls: &calls[..count],
                replies: &[],
                took: Duration::ZERO,
                times: &None,
                client: &|| name.to_owned(),
            });
        }
        assert!(activity.draws < 1500);
        let Workload { commands, by_client, .. } = activity.take_workload();
        assert!((68..82).contains(&(100 * by_client["pipeline"] / commands)), "{by_client:?}");
    }

    #[test]
    fn names_stay_distinct_and_printable() {
        assert_eq!(display_name(b"\xe9\x94\xae\x1b[2J\xff"), r"键\u{1b}[2J\xff");
        assert_eq!(display_name(b"a\x1b[2J"), r"a\u{1b}[2J");
        assert_eq!(display_name(b"user:1 a"), "user:1 a");
        assert_ne!(display_name(&[b'a'; 200]), display_name(&[b'a'; 201]));
    }
}
