//! `CONFIG GET` and `CONFIG SET`. `parameter.rs` says what each of Redis's parameters means here.
//!
//! Tools set parameters that a node has no use for, and fail at an error. So those are checked as
//! in Redis and accepted without an effect, unless a client would rely on the effect.

mod parameter;
mod syntax;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use squall_client::execute::needs_upgrade;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, SYNTAX_ERROR, ensure, is, text};
use squall_kvserver_core::command::{Call, size_cost};
use squall_kvserver_core::host::offload_if;
use squall_kvserver_core::store::Settings;
use squall_resp::{Frame, error, glob};

use self::parameter::Parameters;
pub use self::parameter::{LATENCY_PERCENTILES, LATENCY_TRACKING};
use self::table::ALIASES;
use crate::{Connection, FrontEnd};

/// From this cost of its arguments on, `CONFIG GET` matches on the blocking pool. It is low,
/// because each pattern is matched against every name.
const LONG_PATTERNS_COST: usize = 16;

/// Checked values, by the names that [`Parameters`] has.
type Values = BTreeMap<&'static str, Bytes>;

/// A parameter that `CONFIG GET` has found.
struct Match {
    name: &'static str,
    /// The name in the reply.
    shown: Frame,
}

/// Returns every spelling of a name, with the one that [`Parameters`] has.
fn spellings(all: &Parameters) -> impl Iterator<Item = (&'static str, &'static str)> {
    all.keys().map(|name| (*name, *name)).chain(ALIASES.iter().copied())
}

/// `CONFIG GET pattern...`
pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let front = connection.front;
    let all = parameter::all(connection);
    let is_long = size_cost(args) >= LONG_PATTERNS_COST;
    let matches = offload_if(is_long, || find_matches(&all, &args[2..]));
    let settings = match connection.transaction.position().and_then(|position| position.settings) {
        Some(settings) => settings,
        None if matches.iter().any(|found| all[found.name].is_replicated()) => {
            current_settings(connection)
        }
        None => Settings::default(),
    };
    let pairs = matches
        .into_iter()
        .map(|Match { name, shown }| (shown, all[name].value(name, front, &settings).into()));
    Ok(Frame::Map(pairs.collect()))
}

/// Returns each matching spelling once, in their order.
fn find_matches(all: &Parameters, patterns: &[Bytes]) -> Vec<Match> {
    let mut matches = BTreeMap::new();
    for given in patterns {
        let pattern = given.to_ascii_lowercase();
        for (spelling, name) in spellings(all) {
            if glob::matches(&pattern, spelling.as_bytes()) {
                // An exact name is repeated as the client spelled it.
                let shown =
                    if is(given, spelling) { Frame::from(given) } else { Frame::bulk(spelling) };
                matches.entry(spelling).or_insert(Match { name, shown });
            }
        }
    }
    matches.into_values().collect()
}

/// Returns the replicated settings after a linearizable read. If that fails, this node's own values
/// are the best there are.
pub fn current_settings(connection: &mut Connection) -> Settings {
    let cluster = &connection.front.cluster;
    // Every partition has each change that was acknowledged, so one is enough.
    if cluster.status.has_leader()
        && let Some((slots, _)) = cluster.routing.served_ranges(connection.database).first()
    {
        let slot = ["SLOT".into(), slots.start().to_string().into()];
        let options = if cluster.routing.is_split() { &slot[..] } else { &[] };
        let _ = connection.execute_call(Call::of("revision", options));
    }
    connection.front.cluster.status.store_stats().settings
}

/// `CONFIG SET name value [name value]...`. One wrong name or value leaves all unchanged.
pub fn set(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let all = parameter::all(connection);
    let values = checked_values(connection.front, &all, args)?;
    // These come first, because the cluster may refuse them.
    if let Some(call) = call_for_store(&all, &values) {
        // The values are valid, so a leader of an earlier release does not know the setting.
        let level = call.level();
        let explain = |error| match error == SYNTAX_ERROR {
            true => error!("ERR {}", needs_upgrade(level)),
            false => error,
        };
        connection.execute_at_position(call).map_err(explain)?;
        current_settings(connection);
    }
    for (name, value) in values {
        all[name].set_on_node(name, connection, &value)?;
    }
    Ok(Frame::OK)
}

/// Returns the part of a valid `CONFIG SET` that the store runs, if it has one.
pub fn replicated_part(connection: &Connection, args: &[Bytes]) -> Option<Call> {
    let all = parameter::all(connection);
    call_for_store(&all, &checked_values(connection.front, &all, args).ok()?)
}

fn call_for_store(all: &Parameters, values: &Values) -> Option<Call> {
    let replicated = values.iter().filter(|(name, _)| all[*name].is_replicated());
    let pairs: Vec<_> =
        replicated.flat_map(|(name, value)| [Bytes::from(*name), value.clone()]).collect();
    (!pairs.is_empty()).then(|| Call::of("config|set", &pairs))
}

fn checked_values(front: &FrontEnd, all: &Parameters, args: &[Bytes]) -> Parsed<Values> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(SYNTAX_ERROR) };
    let mut values = Values::new();
    let mut seen = BTreeSet::new();
    for [given, value] in pairs {
        let found = spellings(all).find(|(spelling, _)| is(given, spelling));
        let given = text(given);
        let (spelling, name) = found.ok_or_else(|| {
            error!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'")
        })?;
        let failed = |cause: &str| {
            error!("ERR CONFIG SET failed (possibly related to argument '{given}') - {cause}")
        };
        ensure!(seen.insert(spelling), failed("duplicate parameter"));
        values.insert(name, all[name].check(name, front, value).map_err(|cause| failed(&cause))?);
    }
    Ok(values)
}
