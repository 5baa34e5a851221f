//! `LATENCY`: shows the spikes and histograms that `shared/stats.rs` keeps for this node.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use squall_kvserver_core::command::Spec;
use squall_kvserver_core::command::prelude::{Outcome, text};
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, array, error};

use crate::settings::Tunable;
use crate::shared::{CommandCounters, Spike};
use crate::{Connection, unix_time};

/// The only one of Redis's latency events that a node records.
const COMMAND_EVENT: &str = "command";
/// The length of the highest spike's bar, in characters.
const BAR_WIDTH_MAX: u64 = 50;

/// `LATENCY HISTOGRAM [command...]`
pub fn histogram(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let names = &args[2..];
    // The name of a command includes its subcommands.
    let numbers: BTreeSet<_> = paced(names)
        .filter_map(|name| Spec::with_full_name(name))
        .flat_map(Spec::family)
        .map(|spec| spec.number)
        .collect();
    let is_wanted = |spec: &Spec| names.is_empty() || numbers.contains(&spec.number);
    let calls = connection.front.shared.stats.calls();
    let called = calls.used().filter(|(spec, counters)| counters.calls > 0 && is_wanted(spec));
    Ok(Frame::fields(called.map(|(spec, counters)| (spec.name, describe_histogram(counters)))))
}

/// Lists the buckets that have calls, each with the number of all calls up to its bound.
fn describe_histogram(counters: &CommandCounters) -> Frame {
    let mut buckets = Vec::new();
    let mut cumulative_calls = 0;
    for (power, &calls) in counters.histogram.iter().enumerate() {
        cumulative_calls += calls;
        if calls > 0 {
            let bound_us = 1_u64 << power;
            buckets.push((bound_us.into(), cumulative_calls.into()));
        }
    }
    Frame::fields([("calls", counters.calls.into()), ("histogram_usec", Frame::Map(buckets))])
}

fn spikes_of(connection: &Connection, event: &Bytes) -> VecDeque<Spike> {
    if event != COMMAND_EVENT {
        return VecDeque::new();
    }
    connection.front.shared.stats.lock().spikes.clone()
}

/// `LATENCY HISTORY event`
pub fn history(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let spikes = spikes_of(connection, &args[2]);
    Ok(Frame::array(spikes.iter().map(|spike| array![spike.unix_seconds, spike.took_ms])))
}

/// `LATENCY GRAPH event`
pub fn graph(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let event = &args[2];
    let spikes = spikes_of(connection, event);
    let now_seconds = unix_time().as_secs();
    // A spike takes at least 1 ms, the lowest threshold.
    let Some(highest_ms) = spikes.iter().map(|spike| spike.took_ms).max() else {
        return Err(error!("ERR No samples available for event '{}'", text(event)));
    };
    let mut lines = String::new();
    for Spike { unix_seconds, took_ms } in spikes {
        let ago_seconds = now_seconds.saturating_sub(unix_seconds);
        let bar = "#".repeat((BAR_WIDTH_MAX * took_ms / highest_ms) as usize);
        lines += &format!("{ago_seconds:>6} s ago {took_ms:>6} ms {bar}\n");
    }
    Ok(Frame::text(&lines))
}

/// `LATENCY LATEST`
pub fn latest(connection: &mut Connection) -> Outcome {
    let stats = connection.front.shared.stats.lock();
    let Some(spike) = stats.spikes.back() else { return Ok(Frame::EMPTY) };
    Ok(array![array![COMMAND_EVENT, spike.unix_seconds, spike.took_ms, stats.spike_ms_max]])
}

/// `LATENCY RESET [event...]`. Replies with the number of events that had spikes.
pub fn reset(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let events = &args[2..];
    let is_wanted = events.is_empty() || events.iter().any(|event| event == COMMAND_EVENT);
    let mut stats = connection.front.shared.stats.lock();
    if !is_wanted || stats.spikes.is_empty() {
        return Ok(Frame::Integer(0));
    }
    stats.spikes.clear();
    stats.spike_ms_max = 0;
    Ok(Frame::Integer(1))
}

/// `LATENCY DOCTOR`
pub fn advice(connection: &mut Connection) -> Outcome {
    let threshold_ms = connection.front.config.get(Tunable::LatencyThresholdMs);
    let stats = connection.front.shared.stats.lock();
    let advice = if threshold_ms == 0 {
        "The monitor is off. Turn it on with CONFIG SET latency-monitor-threshold <ms>.\n".into()
    } else if stats.spikes.is_empty() {
        format!("No request took {threshold_ms} ms or longer.\n")
    } else {
        let count = stats.spikes.len();
        let highest_ms = stats.spike_ms_max;
        format!("{count} spikes, the highest of {highest_ms} ms. SLOWLOG GET shows their stages.\n")
    };
    Ok(Frame::text(&advice))
}
