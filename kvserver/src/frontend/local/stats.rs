//! `LATENCY` and `CONFIG RESETSTAT`, and how a connection adds to `shared/stats.rs`.

use std::collections::VecDeque;

use super::prelude::*;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::{CommandCounters, Completed, Counters, Spike};

/// Counts calls that have just ended, and starts the clock for the next ones.
#[inline(never)]
pub fn record(connection: &mut Connection, calls: &[Call], replies: &[Frame]) {
    let front = connection.front;
    let now = Instant::now();
    let took = now.saturating_duration_since(connection.session.received);
    let took_us = took.as_micros() as u64;
    connection.session.received = now;
    let mut state = front.shared.stats.lock();
    state.count_calls(calls, replies, now, took_us);
    let spike_ms_min = front.config.get(Tunable::LatencyThresholdMs) as u64;
    if spike_ms_min > 0 && took_us / 1000 >= spike_ms_min {
        state.add_spike(took_us / 1000);
    }
    let client = &|| connection.client.label();
    let request = Completed { calls, replies, took, times: &connection.session.times, client };
    state.activity.count(&request);
    drop(state);
    if front.is_slow(took_us) {
        super::slowlog::add(connection, calls, took);
        front.shared.stats.count_slow(&request);
    }
    connection.session.times = None;
}

pub fn reset(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let store = connection.front.cluster.store_stats();
    connection.front.shared.stats.lock().counters =
        Counters::reset(store.expired_keys, store.evicted_keys);
    Ok(Frame::OK)
}

pub fn histogram(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let named: std::collections::BTreeSet<_> = paced(&args[2..])
        .filter_map(|name| Spec::with_full_name(name))
        .flat_map(Spec::family)
        .map(|spec| spec.number)
        .collect();
    let state = connection.front.shared.stats.lock();
    let wanted = state.counters.used().filter(|(spec, counters)| {
        counters.calls > 0 && (args.len() == 2 || named.contains(&spec.number))
    });
    Ok(Frame::fields(wanted.map(|(spec, CommandCounters { calls, histogram, .. })| {
        let used = (0..histogram.len()).filter(|bit| histogram[*bit] > 0);
        let buckets =
            used.map(|bit| ((1_u64 << bit).into(), histogram[..=bit].iter().sum::<u64>().into()));
        let buckets = Frame::Map(buckets.collect());
        (spec.name, Frame::fields([("calls", (*calls).into()), ("histogram_usec", buckets)]))
    })))
}

/// `command` is the only event.
fn spikes(connection: &Connection, event: &[u8]) -> VecDeque<Spike> {
    if event == b"command" {
        connection.front.shared.stats.lock().spikes.clone()
    } else {
        VecDeque::new()
    }
}

pub fn history(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(Frame::array(
        spikes(connection, &args[2])
            .into_iter()
            .map(|spike| array![spike.unix_seconds, spike.took_ms]),
    ))
}

pub fn graph(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (spikes, now) = (spikes(connection, &args[2]), unix_time().as_secs());
    let highest_ms = spikes.iter().map(|spike| spike.took_ms).max();
    let highest_ms = highest_ms
        .ok_or_else(|| error!("ERR No samples available for event '{}'", text(&args[2])))?;
    let bar = |Spike { unix_seconds, took_ms }| {
        let bar = "#".repeat((50 * took_ms / highest_ms) as usize);
        format!("{:>6} s ago {took_ms:>6} ms {bar}\n", now.saturating_sub(unix_seconds))
    };
    Ok(Frame::text(&spikes.into_iter().map(bar).collect::<String>()))
}

pub fn latest(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let state = connection.front.shared.stats.lock();
    let describe =
        |spike: &Spike| array!["command", spike.unix_seconds, spike.took_ms, state.spike_ms_max];
    Ok(Frame::array(state.spikes.back().map(describe)))
}

pub fn forget(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let state = &mut *connection.front.shared.stats.lock();
    let forgets = !state.spikes.is_empty()
        && (args.len() == 2 || args[2..].iter().any(|event| event == "command"));
    if forgets {
        (state.spikes, state.spike_ms_max) = Default::default();
    }
    Ok(forgets.into())
}

pub fn doctor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let state = connection.front.shared.stats.lock();
    let spike_ms_max = state.spike_ms_max;
    let threshold_ms = connection.front.config.get(Tunable::LatencyThresholdMs);
    Ok(Frame::text(&match (threshold_ms, state.spikes.len()) {
        (0, _) => {
            "The monitor is off. Turn it on with CONFIG SET latency-monitor-threshold <ms>.\n"
                .into()
        }
        (_, 0) => format!("No request took {threshold_ms} ms or longer.\n"),
        (_, count) => {
            format!(
                "{count} spikes, the highest of {spike_ms_max} ms. SLOWLOG GET shows their \
                     stages.\n"
            )
        }
    }))
}
