//! Adapts a primary's commands: holds their expiries back, and expresses those of later servers in
//! the cluster's commands. A primary sends only commands that changed something, so their
//! conditions on a whole key hold.

mod bitop;
mod options;
mod scripts;
mod streams;

use anyhow::{Context, Result};
use bytes::Bytes;
use squall_rdb::Payload;

use super::load::{Destination, Loader};
use super::modules;
use super::producers::record_message;
use super::words::{MALFORMED, describe, keyword};
use super::{Command, DEFAULT_DATABASE};
use options::{Counted, Expiry, TimeUnit};
use scripts::{DELIVER_ENTRY, MOVE_UNLESS_OMITTED, SET_FIELD_KEEPING_TTL};

/// The module that is built into Redis 8. Other modules have a dot in their commands.
const VECTOR_SET_WRITES: [&str; 3] = ["VADD", "VREM", "VSETATTR"];
/// The first byte of a module's value in a payload.
const MODULE_VALUE: u8 = 7;

/// Returns the commands that have the same effect on the cluster.
pub fn translate(loader: &Loader, command: &Command) -> Result<Vec<Command>> {
    equivalent(loader, command).with_context(|| format!("cannot apply {}", describe(command)))
}

fn equivalent(loader: &Loader, command: &[Bytes]) -> Result<Vec<Command>> {
    let (name, args) = command.split_first().context(MALFORMED)?;
    let name = &*keyword(name);
    let has_later_commands = loader.options.has_later_commands();
    Ok(match (name, args) {
        // The cluster has these, and they have no times.
        ("BITOP" | "HGETDEL" | "XACKDEL" | "XCFGSET" | "XDELEX" | "XNACK", _)
            if has_later_commands =>
        {
            vec![command.to_vec()]
        }
        ("XIDMPRECORD", [key, producer, message, id]) if has_later_commands => {
            vec![record_message(key, producer, message, id)]
        }

        // Commands without an effect on the cluster.
        ("PING" | "REPLCONF" | "XCFGSET" | "XIDMPRECORD", _) => Vec::new(),
        ("PUBLISH", [channel, _]) if channel == "__sentinel__:hello" => Vec::new(),

        // Modules.
        _ if name.contains('.') || VECTOR_SET_WRITES.contains(&name) => {
            Vec::from_iter(modules::translate(loader, name, command)?)
        }
        ("RESTORE" | "RESTORE-ASKING", [key, _ttl, payload, ..])
            if payload.starts_with(&[MODULE_VALUE]) && !has_known_type(loader, payload) =>
        {
            loader.omit_module_command("RESTORE of a key", None)?;
            vec![command!["DEL", key]]
        }
        ("RENAME" | "RENAMENX" | "COPY", [from, to, options @ ..])
            if loader.options.skips_modules =>
        {
            vec![[&command!["EVAL", MOVE_UNLESS_OMITTED, "2", from, to, name], options].concat()]
        }

        // Keys.
        ("DELEX" | "DELIFEQ", [key, ..]) => vec![command!["DEL", key]],
        ("EXPIRE", [key, time, ..]) => expire(key, TimeUnit::Seconds, time)?,
        ("PEXPIRE", [key, time, ..]) => expire(key, TimeUnit::Milliseconds, time)?,
        ("EXPIREAT", [key, time, ..]) => expire(key, TimeUnit::UnixSeconds, time)?,
        ("PEXPIREAT", [key, time, ..]) => expire(key, TimeUnit::UnixMilliseconds, time)?,
        ("RESTORE" | "RESTORE-ASKING", [key, ttl, payload, options @ ..]) => {
            restore(loader, key, restored_expiry_ms(ttl, options)?, payload)?
        }

        // Strings.
        ("SET", [key, value, options @ ..]) => vec![set(key, value, &Expiry::parse(options)?)],
        ("SETEX" | "PSETEX", [key, time, value]) => {
            let unit = if name == "SETEX" { TimeUnit::Seconds } else { TimeUnit::Milliseconds };
            vec![set(key, value, &Expiry::At { held_ms: unit.to_held(time)? })]
        }
        ("MSETEX", _) => {
            let Counted { items: pairs, options } = Counted::at_start(args)?;
            let expiry = Expiry::parse(&options)?;
            pairs.iter().map(|[key, value]| set(key, value, &expiry)).collect()
        }
        ("BITOP", [operation, key, sources @ ..]) => {
            let combined = bitop::combine(&keyword(operation), key, sources);
            combined.unwrap_or_else(|| vec![command.to_vec()])
        }

        // Hashes.
        ("HPEXPIREAT", [key, time, rest @ ..]) => vec![expire_fields(key, time, rest)?],
        ("HSETEX", [key, rest @ ..]) => set_fields(loader, key, rest)?,
        ("HGETDEL", [key, rest @ ..]) => {
            let fields = Counted::<1>::after("FIELDS", rest)?.items;
            vec![[&command!["HDEL", key], fields.as_flattened()].concat()]
        }

        // Streams.
        ("XADD" | "XTRIM", [key, rest @ ..]) => {
            streams::add_or_trim(name, key, rest, has_later_commands)?
        }
        ("XCLAIM", [_key, _group, _consumer, _idle_ms, id, .., option, last_id])
            if keyword(option) == "LASTID" && id == last_id =>
        {
            vec![[&command!["EVAL", DELIVER_ENTRY, "1"], args].concat()]
        }
        ("XNACK", [key, group, mode, rest @ ..]) => {
            streams::release_entries(key, group, mode, rest)?
        }
        ("XDELEX", [key, rest @ ..]) => streams::delete_entries(key, None, rest)?,
        ("XACKDEL", [key, group, rest @ ..]) => streams::delete_entries(key, Some(group), rest)?,

        // Functions. The cluster may have the library from an earlier attempt.
        ("FUNCTION", [action, source]) if keyword(action) == "LOAD" => {
            vec![command!["FUNCTION", "LOAD", "REPLACE", source]]
        }
        ("FUNCTION", [action, payload, policy @ ..])
            if keyword(action) == "RESTORE"
                && policy.iter().all(|policy| keyword(policy) == "APPEND") =>
        {
            vec![command!["FUNCTION", "RESTORE", payload, "REPLACE"]]
        }

        _ => vec![command.to_vec()],
    })
}

fn has_known_type(loader: &Loader, payload: &[u8]) -> bool {
    Payload::new(payload, u64::MAX).is_ok_and(|payload| loader.foreign_module(&payload).is_none())
}

fn expire(key: &Bytes, unit: TimeUnit, time: &[u8]) -> Result<Vec<Command>> {
    Ok(vec![command!["PEXPIREAT", key, unit.to_held(time)?]])
}

fn set(key: &Bytes, value: &Bytes, expiry: &Expiry) -> Command {
    // Not `command!`, which would copy the value.
    let mut command = vec!["SET".into(), key.clone(), value.clone()];
    command.extend(expiry.words());
    command
}

/// `HPEXPIREAT key time [NX | XX | GT | LT] FIELDS count field...`. The condition stays, since it
/// may hold for some of the fields only. Later servers also accept it after the fields.
fn expire_fields(key: &Bytes, time: &[u8], args: &[Bytes]) -> Result<Command> {
    let Counted { items: fields, options: condition } = Counted::<1>::after("FIELDS", args)?;
    let mut command = command!["HPEXPIREAT", key, TimeUnit::UnixMilliseconds.to_held(time)?];
    command.extend(condition);
    command.extend(command!["FIELDS", fields.len().to_string()]);
    command.extend_from_slice(fields.as_flattened());
    Ok(command)
}

/// `HSETEX key [option...] FIELDS count field value...`
fn set_fields(loader: &Loader, key: &Bytes, args: &[Bytes]) -> Result<Vec<Command>> {
    let Counted { items: pairs, options } = Counted::after("FIELDS", args)?;
    let expiry = Expiry::parse(&options)?;
    if loader.options.has_later_commands() {
        let list = command!["FIELDS", pairs.len().to_string()];
        return Ok(vec![
            [&command!["HSETEX", key], &expiry.words(), &list, pairs.as_flattened()].concat(),
        ]);
    }
    let mut commands = Vec::new();
    for [field, value] in pairs {
        match &expiry {
            Expiry::Remove => commands.push(command!["HSET", key, field, value]),
            Expiry::Keep => {
                commands.push(command!["EVAL", SET_FIELD_KEEPING_TTL, "1", key, field, value]);
            }
            Expiry::At { held_ms } => {
                commands.push(command!["HSET", key, field, value]);
                commands.push(command!["HPEXPIREAT", key, held_ms, "FIELDS", "1", field]);
            }
        }
    }
    Ok(commands)
}

/// Returns the Unix time at which `RESTORE` lets its key expire.
fn restored_expiry_ms(ttl: &Bytes, options: &[Bytes]) -> Result<Option<u64>> {
    if ttl == "0" {
        return Ok(None);
    }
    let is_absolute = options.iter().any(|option| keyword(option) == "ABSTTL");
    let unit = if is_absolute { TimeUnit::UnixMilliseconds } else { TimeUnit::Milliseconds };
    unit.to_unix_ms(ttl).map(Some)
}

/// Decodes the payload, because its fields may expire and it may exceed a request.
fn restore(
    loader: &Loader,
    name: &[u8],
    expiry_ms: Option<u64>,
    payload: &[u8],
) -> Result<Vec<Command>> {
    let payload = Payload::new(payload, u32::MAX.into())?;
    // The caller adds the command's real database.
    let database = DEFAULT_DATABASE;
    let key = Destination { database, name, expiry_ms };
    let mut commands = Vec::new();
    loader.load_payload(&key, &payload, &mut |_database, command| {
        commands.push(command);
        Ok(())
    })?;
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::import::expiry::hold;
    use crate::cli::import::load::LoadOptions;
    use crate::cli::output::{OutputFormat, Progress};
    use squall_client::features::{MODULE_TYPES, SAFEGUARDS, USERS};

    /// `T` is a time in the input, and that time held back in the output.
    fn translated(line: &str, feature_level: u32) -> Result<String> {
        let at_ms = 4_000_000_000_000_u64;
        let progress = Progress::new(OutputFormat::Text);
        let options = LoadOptions {
            limits: Default::default(),
            holds_expiries: true,
            skips_modules: true,
            feature_level,
        };
        let loader = Loader::new(options, &progress);
        let argument =
            |word: &str| if word == "T" { at_ms.to_string() } else { word.into() }.into();
        let commands = translate(&loader, &Vec::from_iter(line.split(' ').map(argument)))?;
        let text = Vec::from_iter(commands.iter().map(|words| words.join(&b' '))).join(&b';');
        Ok(String::from_utf8(text)?.replace(&hold(at_ms).to_string(), "T"))
    }

    #[test]
    fn commands_of_other_versions_are_adapted() {
        for (sent, applied) in [
            ("set k v IFEQ PX pxat T", "SET k v PXAT T"),
            ("expireat k 4000000000 GT", "PEXPIREAT k T"),
            ("MSETEX 2 a 1 b 2 NX PXAT T", "SET a 1 PXAT T;SET b 2 PXAT T"),
            ("HSETEX h FNX PXAT T FIELDS 1 a 1", "HSET h a 1;HPEXPIREAT h T FIELDS 1 a"),
            ("HPEXPIREAT h T FIELDS 1 a GT", "HPEXPIREAT h T GT FIELDS 1 a"),
            ("HGETDEL h FIELDS 2 a b", "HDEL h a b"),
            ("XADD s IDMP p i MAXLEN = 2 LIMIT 9 1-1 LIMIT v", "XADD s MAXLEN = 2 1-1 LIMIT v"),
            ("JSON.SET k $ 1", ""),
            ("vadd k VALUES 1 0 a", ""),
            ("RESTORE k 0 \x07module REPLACE", "DEL k"),
            ("delex k", "DEL k"),
        ] {
            assert_eq!(translated(sent, USERS).unwrap(), applied);
        }
        for unknown in ["SET k v PX", "SET k v NEW", "MSETEX 9 a 1", "XTRIM s MAXLEN 1 ACKED"] {
            assert!(translated(unknown, USERS).is_err(), "{unknown}");
        }
    }

    #[test]
    fn commands_of_documents_and_of_the_filters_of_redis_pass() {
        for (sent, applied) in [
            ("JSON.SET k $ 1", "JSON.SET k $ 1"),
            ("json.arrpop k FORMAT EXPAND $.a 0", "JSON.ARRPOP k $.a 0"),
            ("BF.ADD k a", "BF.MADD k a"),
            ("BF.INSERT k ITEMS SEED", "BF.INSERT k ITEMS SEED"),
            ("BF.INSERT k CAPACITY 9 SEED s ITEMS a", ""),
            ("CF.ADD k a", ""),
        ] {
            assert_eq!(translated(sent, MODULE_TYPES).unwrap(), applied);
        }
    }

    #[test]
    fn module_commands_pass_only_if_their_result_is_the_sources() {
        let progress = Progress::new(OutputFormat::Text);
        let options = LoadOptions {
            limits: Default::default(),
            holds_expiries: true,
            skips_modules: true,
            feature_level: MODULE_TYPES,
        };
        let loader = Loader::new(options, &progress);
        let passes = |line: &'static str| {
            let result = translate(&loader, &Vec::from_iter(line.split(' ').map(Bytes::from)));
            result.map_err(|error| assert!(error.is::<modules::OtherDialect>())).is_ok()
        };
        let agreed = [
            "JSON.DEL k $['a','b'][?(@.a==1)]",
            "JSON.NUMINCRBY k $[0,2] 1",
            r#"JSON.MSET a $ "=~\n" b $[?(@=~"^a")] [1,2]"#,
            "BF.ADD k a",
        ];
        assert!(agreed.into_iter().all(passes));
        let disputed = [
            "JSON.DEL k $[0,0]",
            "JSON.DEL k $..a..[0]",
            "JSON.ARRPOP k FORMAT EXPAND $[?(@[0]!=$.a)]",
            r#"JSON.MSET a $ 1 b $[?(@=~"\\d")] 2"#,
        ];
        assert!(!disputed.into_iter().any(passes));

        loader.dialect.has_other_filter_defaults.set(true);
        assert!(!passes("BF.ADD k a") && passes("BF.LOADCHUNK k 1 a"));

        loader.dialect.is_valkey.set(true);
        assert!(
            ["JSON.SET k . 1 NX", "JSON.DEL k", "JSON.MSET a $ 1 b $ 2"].into_iter().all(passes)
        );
        assert!(
            !["JSON.DEL k $.a", "JSON.CLEAR k", "JSON.MSET a $ 1 b x 2"].into_iter().any(passes)
        );
    }

    #[test]
    fn later_commands_pass_if_the_cluster_has_them() {
        let translated = |line| translated(line, SAFEGUARDS).unwrap();
        for line in ["BITOP ONE d a b", "XTRIM s MAXLEN = 1 ACKED", "XNACK s g FAIL IDS 1 1-1"] {
            assert_eq!(translated(line), line);
        }
        assert_eq!(translated("HSETEX h FIELDS 1 a 1 FNX PXAT T"), "HSETEX h PXAT T FIELDS 1 a 1");
        assert_eq!(
            translated("XADD s DELREF IDMP p i 1-1 f v"),
            "XADD s DELREF 1-1 f v;\
             EVAL redis.pcall('XIDMPRECORD', KEYS[1], unpack(ARGV)) 1 s p i 1-1"
        );
    }
}
