//! Describes a slow request for `SLOWLOG`, with the duration of each stage.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_kvserver_core::command::{Call, Local};
use squall_resp::{Frame, array};

use super::Connection;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::redacted;
use crate::frontend::{FrontEnd, unix_time};
use crate::latency::StageTimes;

/// How much of a command is kept, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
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
        let peer = self.session.peer.to_string();
        let name = self.client.state().name.clone();

        let mut log = front.slow_log.lock();
        let now = unix_time().as_secs();
        let entry =
            array![log.next_id, now, micros(took), Frame::bulks(command), peer, name, stages];
        log.next_id += 1;
        log.entries.push_front(entry);
        log.entries.truncate(front.config.get(Tunable::SlowLogEntriesMax) as usize);
    }
}

fn shortened_arguments(front: &FrontEnd, call: &Call) -> Vec<Vec<u8>> {
    let shown = if !front.config.shows_values.load(Relaxed) {
        ARGUMENTS_WITHOUT_VALUES
    } else if call.args.len() > ARGUMENTS_MAX {
        // The note about the rest takes the last place.
        ARGUMENTS_MAX - 1
    } else {
        ARGUMENTS_MAX
    };
    let mut arguments = Vec::new();
    for argument in redacted(call).take(shown) {
        let (kept, rest) = argument.split_at(argument.len().min(ARGUMENT_BYTES_MAX));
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
