//! Describes slow and large requests for `SLOWLOG` and `COMMANDLOG`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_client::latency::StageTimes;
use squall_kvserver_core::command::{Call, Local};
use squall_resp::Frame;

use super::Connection;
use crate::settings::Tunable;
use crate::shared::{CommandLogKind, redacted, request_bytes};
use crate::{FrontEnd, unix_time};

/// The protocol adds less than this to an argument, even with the start of the request.
const FRAMING_BYTES_MAX: usize = 32;
/// The name of a command, and its key.
const ARGUMENTS_WITHOUT_VALUES: usize = 2;
/// The time that a write took to reach a leader is shown from this length on.
const LEADER_WAIT_MIN: Duration = Duration::from_millis(50);

impl Connection<'_> {
    /// Adds a request that has just ended. Its first call stands for all.
    #[cold]
    pub(super) fn add_to_slow_log(&self, calls: &[Call], took: Duration) {
        let Some((first, others)) = calls.split_first() else { return };
        // The commands of a transaction have an entry of their own.
        if first.spec.is(Local::Exec) {
            return;
        }
        let front = self.front;
        let mut command = shortened_arguments(front, first);
        command.extend(omission(others.len(), "commands"));
        let stages = describe_stages(self.session.times.as_ref(), took);
        let entries_max = Tunable::SlowLogEntriesMax;
        self.add_entry(CommandLogKind::Slow, entries_max, micros(took), command, Some(stages));
        front.shared.stats.count_slow_entry(took);
    }

    /// Adds a call that has just arrived, if it reaches `commandlog-request-larger-than`.
    #[inline]
    pub fn log_if_large(&self, call: &Call) {
        // -1 becomes the highest size.
        let bytes_min = self.front.config.get(Tunable::LargeRequestBytesMin) as usize;
        let bound: usize = call.args.iter().map(|word| word.len() + FRAMING_BYTES_MAX).sum();
        if (bound >= bytes_min || !call.inner.is_empty()) && request_bytes(call) >= bytes_min {
            let bytes = request_bytes(call) as u64;
            self.add_large(CommandLogKind::LargeRequest, Tunable::LargeRequestsMax, call, bytes);
        }
    }

    /// Writes a reply, and adds its call if it reaches `commandlog-reply-larger-than`.
    #[inline]
    pub fn send_reply_to(&mut self, call: &Call, reply: Frame) {
        let bytes_before = self.out.total_bytes();
        self.send(reply);
        let bytes = self.out.total_bytes() - bytes_before;
        if bytes >= self.front.config.get(Tunable::LargeReplyBytesMin) as u64 {
            self.add_large(CommandLogKind::LargeReply, Tunable::LargeRepliesMax, call, bytes);
        }
    }

    #[cold]
    fn add_large(&self, kind: CommandLogKind, entries_max: Tunable, call: &Call, bytes: u64) {
        let command = shortened_arguments(self.front, call);
        self.add_entry(kind, entries_max, bytes.into(), command, None);
    }

    fn add_entry(
        &self,
        kind: CommandLogKind,
        entries_max: Tunable,
        amount: Frame,
        command: Vec<Vec<u8>>,
        stages: Option<Frame>,
    ) {
        let now = unix_time().as_secs().into();
        let peer = self.client.show(self.client.peer).into();
        let name = self.client.state().name.clone().into();
        let fields = [now, amount, Frame::bulks(command), peer, name].into_iter().chain(stages);
        let entries_max = self.front.config.get(entries_max) as usize;
        let displaced = self.front.command_logs.lock(kind).add(fields, entries_max);
        drop(displaced);
    }
}

fn shortened_arguments(front: &FrontEnd, call: &Call) -> Vec<Vec<u8>> {
    let arguments_max = front.config.get(Tunable::LoggedArgumentsMax) as usize;
    let argument_bytes_max = front.config.get(Tunable::LoggedArgumentBytesMax) as usize;
    let shown = if !front.config.shows_values.load(Relaxed) {
        ARGUMENTS_WITHOUT_VALUES
    } else if call.args.len() > arguments_max {
        // The note about the rest takes the last place.
        arguments_max - 1
    } else {
        arguments_max
    };
    let mut arguments = Vec::new();
    for argument in redacted(call).take(shown) {
        let (kept, rest) = argument.split_at(argument.len().min(argument_bytes_max));
        arguments.push([kept, &omission(rest.len(), "bytes").unwrap_or_default()].concat());
    }
    arguments.extend(omission(call.args.len().saturating_sub(shown), "arguments"));
    arguments
}

/// Returns the note that stands for `count` omitted items, if there are any.
fn omission(count: usize, items: &str) -> Option<Vec<u8>> {
    (count > 0).then(|| format!("... ({count} more {items})").into_bytes())
}

/// Returns the name and the microseconds of each stage, in one flat array.
fn describe_stages(times: Option<&StageTimes>, took: Duration) -> Frame {
    let Some(times) = times else { return Frame::EMPTY };
    let mut stages = Vec::new();
    for (stage, time) in times.iter() {
        stages.extend([stage.name().into(), micros(time)]);
    }
    // The stages begin at the leader.
    let leader_wait = took.saturating_sub(times.total());
    if leader_wait >= LEADER_WAIT_MIN {
        stages.extend(["leader".into(), micros(leader_wait)]);
    }
    Frame::Array(stages)
}

fn micros(time: Duration) -> Frame {
    (time.as_micros() as u64).into()
}
