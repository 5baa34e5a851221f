//! `SLOWLOG`: the latest slow requests, with the duration of each stage.

use super::prelude::*;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::{SlowLog, redacted};
use crate::latency::StageTimes;

/// How much of a command is kept, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
/// The time that a write took to reach a leader is shown from this length on.
const LEADER_WAIT_MIN: Duration = Duration::from_millis(50);

fn summary(first: &Call, other_commands: usize, shows_values: bool) -> Frame {
    let shown = match first.args.len() {
        _ if !shows_values => 2,
        ..=ARGUMENTS_MAX => ARGUMENTS_MAX,
        _ => ARGUMENTS_MAX - 1,
    };
    let more = |count: usize, what: &str| {
        (count > 0).then(|| format!("... ({count} more {what})").into_bytes())
    };
    let shortened = redacted(first).take(shown).map(|argument| {
        let (kept, rest) = argument.split_at(argument.len().min(ARGUMENT_BYTES_MAX));
        [kept, &more(rest.len(), "bytes").unwrap_or_default()].concat()
    });
    let hidden = more(first.args.len().saturating_sub(shown), "arguments");
    Frame::bulks(shortened.chain(hidden).chain(more(other_commands, "commands")))
}

/// Adds a request that has just ended.
#[cold]
pub fn add(connection: &Connection, calls: &[Call], took: Duration) {
    // The commands of a transaction have an entry of their own.
    let Some(first) = calls.first().filter(|first| !first.spec.is(Local::Exec)) else { return };
    let (front, times, us) =
        (connection.front, connection.session.times, |time: Duration| time.as_micros() as u64);
    let waited = times
        .map(|times| took.saturating_sub(times.total()))
        .filter(|waited| *waited >= LEADER_WAIT_MIN);
    let stages = times.iter().flat_map(StageTimes::iter).map(|(stage, time)| (stage.name(), time));
    let stages = stages
        .chain(waited.map(|waited| ("leader", waited)))
        .flat_map(|(stage, time)| [Frame::from(stage), us(time).into()]);
    let command = summary(first, calls.len() - 1, front.config.shows_values.load(Relaxed));
    let peer = connection.session.peer.to_string();
    let name = connection.client.state().name.clone();
    let SlowLog { entries, next_id } = &mut *front.slow_log.lock();
    let now = unix_time().as_secs();
    entries.push_front(array![*next_id, now, us(took), command, peer, name, Frame::array(stages)]);
    entries.truncate(front.config.get(Tunable::SlowLogEntriesMax) as usize);
    *next_id += 1;
}

pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 3, wrong_arity("slowlog|get"));
    let count = args.get(2).map_or(Ok(10), |count| {
        at_least(-1, count, "ERR count should be greater than or equal to -1")
    })?;
    Ok(Frame::array(connection.front.slow_log.lock().entries.iter().take(count).cloned()))
}

pub fn len(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(connection.front.slow_log.lock().entries.len().into())
}

pub fn reset(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.front.slow_log.lock().entries.clear();
    Ok(Frame::OK)
}
