//! `CONFIG`. The settings here last until the node restarts; `store/settings.rs` is replicated.

use std::collections::BTreeMap;

use squall_kvserver_core::store::parse_amount;
use squall_kvserver_core::store::users::DEFAULT_USER;

use super::prelude::*;
use crate::frontend::settings::Tunable;

#[derive(Clone)]
enum Parameter {
    Replicated(Setting),
    /// With its lowest value.
    Tunable(Tunable, i64),
    /// Only its present value is accepted.
    Fixed(String),
    /// Any value is accepted, and this one stays: nothing makes the store less durable.
    Overruled(String),
    /// It tunes what only Redis has. Its value is remembered.
    Inert(&'static str),
    /// The default user's password. Only its hash is stored, so it cannot be read.
    Password,
    /// The limit of `clients/memory.rs`.
    ClientMemory,
}

const TUNABLES: [(&str, Tunable, i64); 11] = [
    ("acllog-max-len", Tunable::DenialsMax, 0),
    ("tracking-table-max-keys", Tunable::TrackedKeysMax, 0),
    ("min-replicas-to-write", Tunable::ReplicasMin, 0),
    ("slowlog-log-slower-than", Tunable::SlowLogThresholdUs, -1),
    ("slowlog-max-len", Tunable::SlowLogEntriesMax, 0),
    ("latency-monitor-threshold", Tunable::LatencyThresholdMs, 0),
    ("busy-reply-threshold", Tunable::BusyThresholdMs, 0),
    ("lua-time-limit", Tunable::BusyThresholdMs, 0),
    ("maxclients", Tunable::ConnectionsMax, 1),
    ("timeout", Tunable::IdleTimeoutSeconds, 0),
    ("tcp-keepalive", Tunable::KeepaliveSeconds, 0),
];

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

fn parameters(connection: &Connection) -> BTreeMap<&'static str, Parameter> {
    let (address, limits) = (connection.client.local, connection.front.options().limits);
    let fixed = [
        ("bind", &*address.ip().to_string()),
        ("port", &address.port().to_string()),
        ("dir", &connection.front.config.node.data_dir),
        ("cluster-enabled", "no"),
        ("daemonize", "no"),
        ("databases", "16"),
        ("acl-pubsub-default", "resetchannels"),
        ("replicaof", ""),
        ("slaveof", ""),
    ]
    .map(|(name, value)| (name, Parameter::Fixed(value.into())));
    let overruled = [
        ("appendonly", "yes".into()),
        ("appendfsync", "always".into()),
        ("client-query-buffer-limit", limits.request_bytes_max.to_string()),
        ("proto-max-bulk-len", limits.value_bytes_max.to_string()),
    ];
    let mut all = BTreeMap::from(fixed);
    all.insert("requirepass", Parameter::Password);
    all.insert("maxmemory-clients", Parameter::ClientMemory);
    all.extend(overruled.map(|(name, value)| (name, Parameter::Overruled(value))));
    all.extend(Setting::ALL.iter().map(|(setting, name)| (*name, Parameter::Replicated(*setting))));
    all.extend(TUNABLES.map(|(name, tunable, min)| (name, Parameter::Tunable(tunable, min))));
    all.extend(INERT.map(|(name, default)| (name, Parameter::Inert(default))));
    all
}

pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (front, all, mut found) = (connection.front, parameters(connection), BTreeMap::new());
    offload_if(squall_kvserver_core::command::size_cost(args) >= 64, || {
        for (wanted, pattern) in
            args[2..].iter().map(|wanted| (wanted, wanted.to_ascii_lowercase()))
        {
            for (name, alias) in all.keys().flat_map(|name| {
                [(*name, name.to_string()), (*name, name.replace("listpack", "ziplist"))]
            }) {
                if glob::matches(&pattern, alias.as_bytes()) {
                    // An exact name is repeated as the client spelled it.
                    let shown =
                        if is(wanted, &alias) { Frame::from(wanted) } else { Frame::bulk(&alias) };
                    found.entry(alias).or_insert((shown, name));
                }
            }
        }
    });
    if front.cluster.has_leader()
        && found.values().any(|(_, name)| matches!(all[name], Parameter::Replicated(_)))
    {
        // A linearizable read lets this node catch up. Without one, its own values are the best.
        _ = connection.execute_call(Call::of("revision", &[]));
    }
    let settings = front.cluster.store_stats().settings;
    let value = |name: &str| match &all[name] {
        Parameter::Replicated(limit @ Setting::MemoryBytesMax) => {
            front.config.memory_bytes_max(settings.get(*limit)).to_string()
        }
        Parameter::Replicated(setting) => settings.format(*setting),
        Parameter::Tunable(tunable, _) => front.config.get(*tunable).to_string(),
        Parameter::Fixed(value) | Parameter::Overruled(value) => value.clone(),
        Parameter::Password => String::new(),
        Parameter::ClientMemory => front.clients().memory.bytes_max.load(Relaxed).to_string(),
        Parameter::Inert(default) => {
            front.config.inert.lock().get(name).map_or(*default, String::as_str).to_owned()
        }
    };
    Ok(Frame::Map(found.into_values().map(|(shown, name)| (shown, value(name).into())).collect()))
}

fn check(parameter: &Parameter, value: &[u8]) -> Result<(), String> {
    let max = i64::from(i32::MAX);
    match parameter {
        Parameter::Replicated(setting) => _ = setting.parse(value)?,
        Parameter::Tunable(tunable, min) => {
            // The kernel refuses a longer keepalive time.
            let max = if *tunable == Tunable::KeepaliveSeconds { i16::MAX.into() } else { max };
            if !(*min..=max).contains(
                &parse_integer(value).ok_or("argument couldn't be parsed into an integer")?,
            ) {
                return Err(format!("argument must be between {min} and {max} inclusive"));
            }
        }
        Parameter::Fixed(present) if !is(value, present) => {
            return Err("can't set immutable config".into());
        }
        Parameter::ClientMemory => {
            _ = parse_amount(value).ok_or("argument must be a memory value")?
        }
        Parameter::Overruled(present) if present.parse::<u64>().is_ok() => {
            _ = parse_amount(value).ok_or("argument must be a memory value")?
        }
        _ => {}
    }
    Ok(())
}

/// Changes all settings, or none.
pub fn set(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args[2..].as_chunks() else { return Err(SYNTAX_ERROR) };
    let (all, config, mut wanted) =
        (parameters(connection), &connection.front.config, BTreeMap::new());
    for [given, value] in pairs {
        let given = text(given);
        let found = all.get_key_value(&*given.to_ascii_lowercase().replace("ziplist", "listpack"));
        let (name, parameter) = found.ok_or_else(|| {
            error!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'")
        })?;
        let repeats = wanted.insert(*name, value).is_some();
        let checked =
            if repeats { Err("duplicate parameter".into()) } else { check(parameter, value) };
        checked.map_err(|cause| {
            error!("ERR CONFIG SET failed (possibly related to argument '{given}') - {cause}")
        })?;
    }
    let replicated =
        wanted.iter().filter(|(name, _)| matches!(all[*name], Parameter::Replicated(_)));
    let replicated: Vec<Bytes> =
        replicated.flat_map(|(name, value)| [Bytes::from(*name), Bytes::clone(value)]).collect();
    if !replicated.is_empty() {
        connection.execute_call(Call::of("config|set", &replicated))?;
        _ = connection.execute_call(Call::of("revision", &[]));
    }
    for (name, value) in wanted {
        match all[name] {
            Parameter::Tunable(tunable, _) => {
                config.set(tunable, integer(value)?);
                config.shows_values.fetch_or(tunable == Tunable::SlowLogThresholdUs, Relaxed);
                super::tracking::apply_limit(connection.front);
            }
            Parameter::Password => {
                let rule = if value.is_empty() {
                    "nopass".into()
                } else {
                    [b">", &value[..]].concat().into()
                };
                super::acl::set_user(connection, DEFAULT_USER, &["resetpass".into(), rule])?;
            }
            Parameter::ClientMemory => {
                let bytes_max = parse_amount(value).ok_or(SYNTAX_ERROR)? as usize;
                connection.front.clients().memory.bytes_max.store(bytes_max, Relaxed);
            }
            Parameter::Inert(_) => _ = config.inert.lock().insert(name.into(), text(value).into()),
            _ => {}
        }
    }
    Ok(Frame::OK)
}

pub fn rewrite(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Err(Frame::error("ERR a node never writes its configuration file: edit the file"))
}
