//! Adapts a primary's commands: holds their expiries back, and expresses those of later servers in
//! the cluster's commands. A primary sends only commands that changed something, so their
//! conditions on a whole key hold.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use squall_rdb::{Key, Payload};

use super::Command;
use super::load::{Loader, hold, unix_ms};
use super::scripts::*;
use super::target::describe;

/// The module that is built into Redis 8. Other modules have a dot in their commands.
const VECTOR_SET_WRITES: [&str; 3] = ["VADD", "VREM", "VSETATTR"];
/// The first byte of a module's value in a payload.
const MODULE_VALUE: u8 = 7;

const MALFORMED: &str = "its arguments have an unknown form";

/// Returns a keyword in upper case.
pub fn word(argument: &[u8]) -> String {
    String::from_utf8_lossy(&argument[..argument.len().min(32)]).to_ascii_uppercase()
}

pub fn number<T: std::str::FromStr>(argument: &[u8]) -> Result<T> {
    word(argument).parse().ok().context(MALFORMED)
}

/// Returns the Unix time for an amount with a unit of `SET`. Redis sends relative times before 7.0.
fn absolute_ms(unit: &str, amount: &[u8]) -> Result<u64> {
    let base_ms = if unit.ends_with("AT") { 0 } else { unix_ms() };
    let unit_ms = if unit.starts_with('P') { 1 } else { 1000 };
    Ok(base_ms.saturating_add_signed(number::<i64>(amount)?.saturating_mul(unit_ms)))
}

/// The unit may also be the name of a command such as `PEXPIREAT`.
fn held(unit: &str, amount: &[u8]) -> Result<String> {
    Ok(hold(absolute_ms(unit, amount)?).to_string())
}

/// Reduces options to nothing, to `KEEPTTL`, or to `PXAT` with a held time.
fn expiry_options(options: &[Bytes]) -> Result<Command> {
    let (mut options, mut kept) = (options.iter(), Vec::new());
    while let Some(option) = options.next() {
        match &*word(option) {
            unit @ ("EX" | "PX" | "EXAT" | "PXAT") => {
                kept = command!["PXAT", held(unit, options.next().context(MALFORMED)?)?];
            }
            "KEEPTTL" => kept = command!["KEEPTTL"],
            "IFEQ" | "IFNE" | "IFDEQ" | "IFDNE" => _ = options.next(),
            "NX" | "XX" | "FNX" | "FXX" | "GET" => {}
            _ => bail!(MALFORMED),
        }
    }
    Ok(kept)
}

/// Returns the items after a keyword and their count, and the options around them.
fn counted<'a>(args: &'a [Bytes], keyword: &str, width: usize) -> Result<(&'a [Bytes], Command)> {
    let at = args.iter().position(|option| word(option) == keyword).context(MALFORMED)?;
    let (items, after) = split_counted(&args[at + 1..], width)?;
    Ok((items, [&args[..at], after].concat()))
}

fn split_counted(args: &[Bytes], width: usize) -> Result<(&[Bytes], &[Bytes])> {
    let (count, rest) = args.split_first().context(MALFORMED)?;
    rest.split_at_checked(width.saturating_mul(number(count)?)).context(MALFORMED)
}

fn set(key: &Bytes, value: &Bytes, options: &[Bytes]) -> Command {
    [&["SET".into(), key.clone(), value.clone()], options].concat()
}

/// Returns the commands that have the same effect on the cluster.
pub fn translate(loader: &Loader, command: &Command) -> Result<Vec<Command>> {
    equivalent(loader, command).with_context(|| format!("cannot apply {}", describe(command)))
}

fn equivalent(loader: &Loader, command: &[Bytes]) -> Result<Vec<Command>> {
    let (name, args) = command.split_first().context(MALFORMED)?;
    let name = &*word(name);
    Ok(match (name, args) {
        ("PING" | "REPLCONF" | "XCFGSET" | "XIDMPRECORD", _) => Vec::new(),
        ("PUBLISH", [channel, _]) if channel == "__sentinel__:hello" => Vec::new(),
        _ if name.contains('.') || VECTOR_SET_WRITES.contains(&name) => {
            omit(loader, name)?;
            Vec::new()
        }
        ("RESTORE" | "RESTORE-ASKING", [key, _, payload, ..])
            if payload.starts_with(&[MODULE_VALUE]) =>
        {
            omit(loader, "RESTORE of a key")?;
            vec![command!["DEL", key]]
        }
        ("RENAME" | "RENAMENX" | "COPY", [from, to, options @ ..]) if loader.skips_modules => {
            vec![[&command!["EVAL", MOVE_UNLESS_OMITTED, "2", from, to, name], options].concat()]
        }
        ("DELEX" | "DELIFEQ", [key, ..]) => vec![command!["DEL", key]],
        ("SET", [key, value, options @ ..]) => vec![set(key, value, &expiry_options(options)?)],
        ("SETEX" | "PSETEX", [key, amount, value]) => {
            vec![set(key, value, &command!["PXAT", held(name, amount)?])]
        }
        ("MSETEX", _) => {
            let (pairs, options) = split_counted(args, 2)?;
            let options = expiry_options(options)?;
            pairs.as_chunks().0.iter().map(|[key, value]| set(key, value, &options)).collect()
        }
        ("EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT", [key, amount, ..]) => {
            vec![command!["PEXPIREAT", key, held(name, amount)?]]
        }
        ("HPEXPIREAT", [key, amount, rest @ ..]) => {
            let (fields, condition) = counted(rest, "FIELDS", 1)?;
            let head = command![name, key, held("PXAT", amount)?];
            let count = command!["FIELDS", fields.len().to_string()];
            vec![[&head, &condition, &count, fields].concat()]
        }
        ("HSETEX", [key, rest @ ..]) => set_fields(key, rest)?,
        ("HGETDEL", [key, rest @ ..]) => {
            vec![[&command!["HDEL", key], counted(rest, "FIELDS", 1)?.0].concat()]
        }
        ("RESTORE" | "RESTORE-ASKING", [key, ttl, payload, options @ ..]) => {
            let is_absolute = options.iter().any(|option| word(option) == "ABSTTL");
            let at_ms = absolute_ms(if is_absolute { "PXAT" } else { "PX" }, ttl)?;
            restore(loader, key, (ttl != "0").then_some(at_ms), payload)?
        }
        ("XADD" | "XTRIM", [key, rest @ ..]) => {
            vec![[command![name, key], without_stream_options(rest)?].concat()]
        }
        ("XCLAIM", [_, _, _, _, id, .., option, last_id])
            if word(option) == "LASTID" && id == last_id =>
        {
            vec![[&command!["EVAL", DELIVER_ENTRY, "1"], args].concat()]
        }
        ("XNACK", [key, group, mode, rest @ ..]) => release_entries(key, group, mode, rest)?,
        ("BITOP", [operation, key, sources @ ..]) => {
            combine_bits(&word(operation), key, sources).unwrap_or_else(|| vec![command.to_vec()])
        }
        // The cluster may have the library from an earlier attempt.
        ("FUNCTION", [action, source]) if word(action) == "LOAD" => {
            vec![command!["FUNCTION", "LOAD", "REPLACE", source]]
        }
        ("FUNCTION", [action, payload, policy @ ..])
            if word(action) == "RESTORE"
                && policy.iter().all(|policy| word(policy) == "APPEND") =>
        {
            vec![command!["FUNCTION", "RESTORE", payload, "REPLACE"]]
        }
        ("XDELEX", [key, rest @ ..]) => delete_entries(key, None, rest)?,
        ("XACKDEL", [key, group, rest @ ..]) => delete_entries(key, Some(group), rest)?,
        _ => vec![command.to_vec()],
    })
}

fn omit(loader: &Loader, name: &str) -> Result<()> {
    ensure!(loader.skips_modules, "it belongs to a module; --skip-modules omits it");
    loader.note_omitted(name);
    Ok(())
}

fn set_fields(key: &Bytes, args: &[Bytes]) -> Result<Vec<Command>> {
    let (pairs, options) = counted(args, "FIELDS", 2)?;
    let expiry = expiry_options(&options)?;
    let commands = pairs.as_chunks().0.iter().flat_map(|[field, value]| match &expiry[..] {
        [] => vec![command!["HSET", key, field, value]],
        [_keep] => vec![command!["EVAL", SET_FIELD_KEEPING_TTL, "1", key, field, value]],
        [.., at_ms] => vec![
            command!["HSET", key, field, value],
            command!["HPEXPIREAT", key, at_ms, "FIELDS", "1", field],
        ],
    });
    Ok(commands.collect())
}

/// Decodes the payload, because its fields may expire and it may exceed a request.
fn restore(
    loader: &Loader,
    name: &[u8],
    expiry_ms: Option<u64>,
    payload: &[u8],
) -> Result<Vec<Command>> {
    let (payload, mut commands) = (Payload::new(payload, u32::MAX.into())?, Vec::new());
    let key = Key { database: 0, name: name.to_vec(), kind: payload.kind()?, expiry_ms };
    loader.load_key(&key, |visit| payload.read_value(visit), &mut |_, command| {
        commands.push(command);
        Ok(())
    })?;
    Ok(commands)
}

/// Removes the options without an effect. The primary has made the threshold of a trim exact.
fn without_stream_options(mut rest: &[Bytes]) -> Result<Command> {
    let mut kept = Vec::new();
    while let Some(option) = rest.first() {
        let has_operator = rest.get(1).is_some_and(|next| next == "=" || next == "~");
        let (count, is_kept) = match &*word(option) {
            "MAXLEN" | "MINID" => (2 + usize::from(has_operator), true),
            "NOMKSTREAM" | "KEEPREF" => (1, false),
            "LIMIT" | "IDMPAUTO" => (2, false),
            "IDMP" => (3, false),
            policy @ ("DELREF" | "ACKED") => bail!("the cluster cannot trim with {policy}"),
            _ => (rest.len(), true),
        };
        let words = rest.split_off(..count).context(MALFORMED)?;
        kept.extend_from_slice(if is_kept { words } else { &[] });
    }
    Ok(kept)
}

fn delete_entries(key: &Bytes, group: Option<&Bytes>, args: &[Bytes]) -> Result<Vec<Command>> {
    let (ids, options) = counted(args, "IDS", 1)?;
    let policy = options.first().map_or("KEEPREF".into(), |policy| word(policy));
    let delete = |id: &Bytes| {
        let command = command!["EVAL", DELETE_ENTRY, "1", key, whole_id(id), policy];
        command.into_iter().chain(group.cloned()).collect()
    };
    Ok(ids.iter().map(delete).collect())
}

fn release_entries(
    key: &Bytes,
    group: &Bytes,
    mode: &Bytes,
    args: &[Bytes],
) -> Result<Vec<Command>> {
    let (ids, options) = counted(args, "IDS", 1)?;
    let (mut options, mut force, mut count) = (options.iter(), "", None);
    while let Some(option) = options.next() {
        match &*word(option) {
            "FORCE" => force = "FORCE",
            "RETRYCOUNT" => count = Some(options.next().context(MALFORMED)?),
            _ => bail!(MALFORMED),
        }
    }
    let release = |id: &Bytes| {
        let command =
            command!["EVAL", RELEASE_ENTRY, "1", key, group, whole_id(id), word(mode), force];
        command.into_iter().chain(count.cloned()).collect()
    };
    Ok(ids.iter().map(release).collect())
}

/// At the end of a range, an id without a sequence number would mean all of its millisecond.
fn whole_id(id: &[u8]) -> Vec<u8> {
    [id, if id.contains(&b'-') { b"" } else { b"-0" }].concat()
}

/// Expresses the operations that Redis 8.2 has added, with temporary keys.
fn combine_bits(operation: &str, key: &Bytes, sources: &[Bytes]) -> Option<Vec<Command>> {
    let [any, both, many] =
        &["any", "both", "many"].map(|name| Bytes::from(format!("\0kvctl import {name}")));
    let bitop = |name: &str, to: &Bytes, a: &Bytes, b: &Bytes| command!["BITOP", name, to, a, b];
    let (first, others) = sources.split_first()?;
    let union = [&command!["BITOP", "OR", any], others].concat();
    let mut commands = match operation {
        "ANDOR" => vec![union, bitop("AND", key, first, any)],
        "DIFF" => vec![union, bitop("AND", both, first, any), bitop("XOR", key, first, both)],
        "DIFF1" => vec![union, bitop("AND", both, first, any), bitop("XOR", key, any, both)],
        "ONE" => {
            let add = |one| {
                [
                    bitop("AND", both, any, one),
                    bitop("OR", many, many, both),
                    bitop("OR", any, any, one),
                ]
            };
            sources.iter().flat_map(add).chain([bitop("XOR", key, any, many)]).collect()
        }
        _ => return None,
    };
    commands.push(command!["DEL", any, both, many]);
    Some(commands)
}

#[cfg(test)]
mod tests {
    use super::super::Progress;
    use super::*;

    /// `T` is a time in the input, and that time held back in the output.
    fn translated(line: &str) -> Result<String> {
        let (progress, at_ms) = (&Progress::start(false)?, 4_000_000_000_000_u64);
        let loader = Loader::new(Default::default(), true, true, progress);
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
            assert_eq!(translated(sent).unwrap(), applied);
        }
        for unknown in ["SET k v PX", "SET k v NEW", "MSETEX 9 a 1", "XTRIM s MAXLEN 1 ACKED"] {
            assert!(translated(unknown).is_err(), "{unknown}");
        }
    }
}
