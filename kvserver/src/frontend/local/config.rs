//! `CONFIG GET` and `CONFIG SET`: Redis's parameters, and what each means here.
//!
//! Tools set parameters that a node has no use for, and fail at an error. So many are accepted
//! without an effect.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Outcome, Parsed, SYNTAX_ERROR, ensure, integer, is, text,
};
use squall_kvserver_core::command::{Call, size_cost};
use squall_kvserver_core::host::offload_if;
use squall_kvserver_core::store::users::DEFAULT_USER;
use squall_kvserver_core::store::{DATABASES, Setting, Settings, parse_amount};
use squall_resp::{Frame, error, glob, parse_integer};

use super::{acl, tracking};
use crate::frontend::settings::Tunable;
use crate::frontend::{Connection, FrontEnd};

/// From this cost of its arguments on, `CONFIG GET` matches on the blocking pool. It is low,
/// because each pattern is matched against every name.
const LONG_PATTERNS_COST: usize = 64;

enum Parameter {
    Replicated(Setting),
    Tunable(Tunable),
    /// Only its present value is accepted.
    Fixed(String),
    /// Any value is accepted, and this one stays: nothing makes the store less durable.
    Overruled(&'static str),
    /// Any size is accepted, and this one from the configuration file stays.
    OverruledBytes(u64),
    /// It tunes what only Redis has. Its value is remembered.
    Inert {
        default: &'static str,
    },
    /// The default user's password. Only its hash is stored, so it cannot be read.
    Password,
    /// The limit of `clients/memory.rs`.
    ClientMemory,
}

/// By name, in lower case.
type Parameters = BTreeMap<&'static str, Parameter>;

/// Redis's names of [`Parameter::Tunable`]. A setting may have several.
const TUNABLES: [(&str, Tunable); 11] = [
    ("acllog-max-len", Tunable::DenialsMax),
    ("tracking-table-max-keys", Tunable::TrackedKeysMax),
    ("min-replicas-to-write", Tunable::ReplicasMin),
    ("slowlog-log-slower-than", Tunable::SlowLogThresholdUs),
    ("slowlog-max-len", Tunable::SlowLogEntriesMax),
    ("latency-monitor-threshold", Tunable::LatencyThresholdMs),
    ("busy-reply-threshold", Tunable::BusyThresholdMs),
    ("lua-time-limit", Tunable::BusyThresholdMs),
    ("maxclients", Tunable::ConnectionsMax),
    ("timeout", Tunable::IdleTimeoutSeconds),
    ("tcp-keepalive", Tunable::KeepaliveSeconds),
];

/// The names and defaults of [`Parameter::Inert`].
const INERT: [(&str, &str); 18] = [
    ("activedefrag", "no"),
    ("activerehashing", "yes"),
    ("aof-use-rdb-preamble", "yes"),
    ("auto-aof-rewrite-percentage", "100"),
    ("hz", "10"),
    ("lazyfree-lazy-eviction", "no"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("maxmemory-samples", "5"),
    ("rdbcompression", "yes"),
    ("repl-backlog-size", "1048576"),
    ("save", ""),
    ("stop-writes-on-bgsave-error", "yes"),
    ("stream-node-max-bytes", "4096"),
];

fn parameters(connection: &Connection) -> Parameters {
    let address = connection.client.local;
    let limits = connection.front.options().limits;
    let fixed = |value: &dyn ToString| Parameter::Fixed(value.to_string());
    let mut all = BTreeMap::from([
        ("acl-pubsub-default", fixed(&"resetchannels")),
        ("appendfsync", Parameter::Overruled("always")),
        ("appendonly", Parameter::Overruled("yes")),
        ("bind", fixed(&address.ip())),
        ("client-query-buffer-limit", Parameter::OverruledBytes(limits.request_bytes_max)),
        ("cluster-enabled", fixed(&"no")),
        ("daemonize", fixed(&"no")),
        ("databases", fixed(&DATABASES)),
        ("dir", fixed(&connection.front.config.node.data_dir)),
        ("maxmemory-clients", Parameter::ClientMemory),
        ("port", fixed(&address.port())),
        ("proto-max-bulk-len", Parameter::OverruledBytes(limits.value_bytes_max)),
        ("replicaof", fixed(&"")),
        ("requirepass", Parameter::Password),
        ("slaveof", fixed(&"")),
    ]);
    all.extend(Setting::ALL.iter().map(|(setting, name)| (*name, Parameter::Replicated(*setting))));
    all.extend(TUNABLES.map(|(name, tunable)| (name, Parameter::Tunable(tunable))));
    all.extend(INERT.map(|(name, default)| (name, Parameter::Inert { default })));
    all
}

impl Parameter {
    fn is_replicated(&self) -> bool {
        matches!(self, Parameter::Replicated(_))
    }

    fn value(&self, name: &str, front: &FrontEnd, settings: &Settings) -> String {
        match self {
            Parameter::Replicated(Setting::MemoryBytesMax) => {
                front.config.memory_bytes_max(settings.get(Setting::MemoryBytesMax)).to_string()
            }
            Parameter::Replicated(setting) => settings.format(*setting),
            Parameter::Tunable(tunable) => front.config.get(*tunable).to_string(),
            Parameter::Fixed(value) => value.clone(),
            Parameter::Overruled(value) => value.to_string(),
            Parameter::OverruledBytes(bytes) => bytes.to_string(),
            Parameter::Inert { default } => {
                front.config.inert.lock().get(name).map_or(*default, String::as_str).to_owned()
            }
            Parameter::Password => String::new(),
            Parameter::ClientMemory => front.clients().memory.bytes_max.load(Relaxed).to_string(),
        }
    }

    /// Returns the cause for which `CONFIG SET` refuses a value.
    fn check(&self, value: &[u8]) -> Result<(), String> {
        match self {
            Parameter::Replicated(setting) => {
                setting.parse(value)?;
            }
            Parameter::Tunable(tunable) => {
                let number =
                    parse_integer(value).ok_or("argument couldn't be parsed into an integer")?;
                if !accepted_range(*tunable).contains(&number) {
                    let (min, max) = accepted_range(*tunable).into_inner();
                    return Err(format!("argument must be between {min} and {max} inclusive"));
                }
            }
            Parameter::Fixed(present) => {
                if !is(value, present) {
                    return Err("can't set immutable config".into());
                }
            }
            Parameter::OverruledBytes(_) | Parameter::ClientMemory => {
                parse_amount(value).ok_or("argument must be a memory value")?;
            }
            Parameter::Overruled(_) | Parameter::Inert { .. } | Parameter::Password => {}
        }
        Ok(())
    }
}

fn accepted_range(tunable: Tunable) -> RangeInclusive<i64> {
    const MAX: i64 = i32::MAX as i64;
    match tunable {
        // -1 turns the slow log off.
        Tunable::SlowLogThresholdUs => -1..=MAX,
        Tunable::ConnectionsMax => 1..=MAX,
        // The kernel refuses a longer time.
        Tunable::KeepaliveSeconds => 0..=i16::MAX.into(),
        _ => 0..=MAX,
    }
}

/// A parameter that `CONFIG GET` has found.
struct Match {
    name: &'static str,
    /// The name in the reply.
    shown: Frame,
}

/// `CONFIG GET pattern...`
pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let front = connection.front;
    let all = parameters(connection);
    let is_long = size_cost(args) >= LONG_PATTERNS_COST;
    let matches = offload_if(is_long, || find_matches(&all, &args[2..]));
    if front.cluster.has_leader() && matches.iter().any(|found| all[found.name].is_replicated()) {
        catch_up(connection);
    }
    let settings = front.cluster.store_stats().settings;
    let pairs = matches
        .into_iter()
        .map(|Match { name, shown }| (shown, all[name].value(name, front, &settings).into()));
    Ok(Frame::Map(pairs.collect()))
}

/// Returns each matching name once, in their order. Redis's old names with `ziplist` match too.
fn find_matches(all: &Parameters, patterns: &[Bytes]) -> Vec<Match> {
    let mut matches = BTreeMap::new();
    for given in patterns {
        let pattern = given.to_ascii_lowercase();
        for &name in all.keys() {
            for spelling in [name.to_owned(), name.replace("listpack", "ziplist")] {
                if !glob::matches(&pattern, spelling.as_bytes()) {
                    continue;
                }
                // An exact name is repeated as the client spelled it.
                let shown =
                    if is(given, &spelling) { Frame::from(given) } else { Frame::bulk(&spelling) };
                matches.entry(spelling).or_insert(Match { name, shown });
            }
        }
    }
    matches.into_values().collect()
}

/// Updates this node's replicated settings by a linearizable read. If that fails, its own values
/// are the best there are.
fn catch_up(connection: &mut Connection) {
    let _ = connection.execute_call(Call::of("revision", &[]));
}

/// `CONFIG SET name value [name value]...`. One wrong name or value leaves all unchanged.
pub fn set(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args[2..].as_chunks() else { return Err(SYNTAX_ERROR) };
    let all = parameters(connection);
    let values = checked_values(&all, pairs)?;
    // These come first, because the cluster may refuse them.
    let mut replicated = Vec::new();
    for (&name, &value) in &values {
        if all[name].is_replicated() {
            replicated.extend([Bytes::from(name), value.clone()]);
        }
    }
    if !replicated.is_empty() {
        connection.execute_call(Call::of("config|set", &replicated))?;
        catch_up(connection);
    }
    for (name, value) in values {
        set_unreplicated(connection, name, &all[name], value)?;
    }
    Ok(Frame::OK)
}

/// Returns the new values by the names that [`Parameters`] has.
fn checked_values<'a>(
    all: &Parameters,
    pairs: &'a [[Bytes; 2]],
) -> Parsed<BTreeMap<&'static str, &'a Bytes>> {
    let mut values = BTreeMap::new();
    for [given, value] in pairs {
        let given = text(given);
        let name = given.to_ascii_lowercase().replace("ziplist", "listpack");
        let Some((&name, parameter)) = all.get_key_value(name.as_str()) else {
            return Err(error!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{given}'"
            ));
        };
        let failed = |cause: &str| {
            error!("ERR CONFIG SET failed (possibly related to argument '{given}') - {cause}")
        };
        ensure!(!values.contains_key(name), failed("duplicate parameter"));
        parameter.check(value).map_err(|cause| failed(&cause))?;
        values.insert(name, value);
    }
    Ok(values)
}

/// Applies a checked value to a parameter that is not one of the store's settings.
fn set_unreplicated(
    connection: &mut Connection,
    name: &str,
    parameter: &Parameter,
    value: &[u8],
) -> Parsed<()> {
    let front = connection.front;
    match parameter {
        Parameter::Tunable(tunable) => {
            front.config.set(*tunable, integer(value)?);
            if *tunable == Tunable::SlowLogThresholdUs {
                front.config.shows_values.store(true, Relaxed);
            }
            tracking::apply_limit(front);
        }
        Parameter::Password => {
            let rule = match value {
                b"" => Bytes::from("nopass"),
                password => [b">", password].concat().into(),
            };
            acl::set_user(connection, DEFAULT_USER, &["resetpass".into(), rule])?;
        }
        Parameter::ClientMemory => {
            let bytes_max = parse_amount(value).ok_or(SYNTAX_ERROR)? as usize;
            front.clients().memory.bytes_max.store(bytes_max, Relaxed);
        }
        Parameter::Inert { .. } => {
            front.config.inert.lock().insert(name.into(), text(value).into());
        }
        Parameter::Replicated(_)
        | Parameter::Fixed(_)
        | Parameter::Overruled(_)
        | Parameter::OverruledBytes(_) => {}
    }
    Ok(())
}
