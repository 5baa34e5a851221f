//! The keys and channels that a call needs permission for.
//!
//! The check precedes parsing. Where an argument could be an option or a value, both readings
//! count.

use super::Denial;
use crate::command::prelude::*;
use crate::command::{Call, KeySpec, Search};
use crate::store::users::KeyAccess;

/// How a command's needs differ from its key specifications. Its row says `acl(Variant)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// They do not differ.
    Keys,
    /// `SET` reads its key only with the option `GET`.
    ReadIfGet,
    /// `BITFIELD` writes its key only with `SET` or `INCRBY`.
    WriteIfChange,
    /// The first argument is a channel.
    Channel,
    /// All arguments are channels.
    Channels,
    /// All arguments are patterns of channels.
    ChannelPatterns,
    /// `BY` and `GET` of `SORT` can read any key.
    SortPatterns,
    /// Reads the keys that begin with the first argument.
    Prefix,
    /// Reads all keys.
    AllKeys,
    /// Reads the keys between the first two arguments.
    Range,
    /// `CHANGES` reads the keys of its option `KEY` or `PREFIX`, or else all.
    ChangeFilter,
    /// `TRANSACTION` compares the versions of its guards.
    Guards,
}

/// One permission that a call needs.
#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    Key(&'a [u8], KeyAccess),
    /// Reading all keys with this prefix.
    Prefix(&'a [u8]),
    /// `BY` or `GET`, which can read any key.
    SortOption(&'static str),
    Channel(&'a [u8]),
    ChannelPattern(&'a [u8]),
}

impl Need<'_> {
    pub fn denial(self) -> Denial {
        match self {
            Need::Key(key, _) => Denial::Key(text(key).into()),
            Need::Prefix(prefix) => Denial::Key(format!("{}*", text(prefix))),
            Need::SortOption(option) => Denial::SortOption(option),
            Need::Channel(name) | Need::ChannelPattern(name) => Denial::Channel(text(name).into()),
        }
    }
}

type Check<'a> = dyn FnMut(Need) -> Result<(), Denial> + 'a;

/// Passes each need of a call to `check`, up to the first denial.
pub(super) fn for_each_need(call: &Call, check: &mut Check) -> Result<(), Denial> {
    for keys in call.spec.keys.iter().filter(|keys| keys.access != "not_key") {
        check_keys(call, keys, check)?;
    }
    let args = &call.args[..];
    match call.spec.action.acl {
        Needs::Keys | Needs::ReadIfGet | Needs::WriteIfChange => Ok(()),
        Needs::Channel => check(Need::Channel(&args[1])),
        Needs::Channels => paced(&args[1..]).try_for_each(|name| check(Need::Channel(name))),
        Needs::ChannelPatterns => {
            paced(&args[1..]).try_for_each(|pattern| check(Need::ChannelPattern(pattern)))
        }
        Needs::SortPatterns => {
            for option in ["BY", "GET"] {
                if values_of(option, &args[2..]).any(|pattern| pattern.contains(&b'*')) {
                    check(Need::SortOption(option))?;
                }
            }
            Ok(())
        }
        Needs::Prefix => check(Need::Prefix(&args[1])),
        Needs::AllKeys => check(Need::Prefix(b"")),
        Needs::Range => check(Need::Prefix(common_prefix(&args[1], &args[2]))),
        Needs::ChangeFilter => check(change_filter(&args[2..])),
        Needs::Guards => {
            // Keys and versions alternate.
            let mut keys = paced(&args[2..]).step_by(2);
            keys.try_for_each(|key| check(Need::Key(key, KeyAccess::METADATA)))
        }
    }
}

/// Whether a call may read the values of keys that it does not name, and `matches` accepts what
/// their names begin with.
#[doc(hidden)]
pub fn reads_prefix(call: &Call, matches: &dyn Fn(&[u8]) -> bool) -> bool {
    let needs = call.spec.action.acl;
    let mut stop_at_match = |need: Need| {
        let prefix = match need {
            Need::Prefix(prefix) => prefix,
            Need::Key(key, _) if needs == Needs::ChangeFilter => key,
            Need::SortOption(_) => b"",
            _ => return Ok(()),
        };
        if matches(prefix) { Err(need.denial()) } else { Ok(()) }
    };
    needs != Needs::Keys && for_each_need(call, &mut stop_at_match).is_err()
}

fn check_keys(call: &Call, keys: &KeySpec, check: &mut Check) -> Result<(), Denial> {
    let args = &call.args[..];
    let access = key_access(call, keys);
    let check_key = |key: &Bytes| check(Need::Key(key, access));
    match keys.search {
        Search::After(option) => {
            values_of(option, args.get(keys.start..).unwrap_or_default()).try_for_each(check_key)
        }
        _ => paced(keys.positions(args)).map(|at| &args[at]).try_for_each(check_key),
    }
}

fn key_access(call: &Call, keys: &KeySpec) -> KeyAccess {
    let has_get = || call.args[3..].iter().any(|option| is(option, "GET"));
    let has = |operation| values_of(operation, &call.args[2..]).next().is_some();
    match call.spec.action.acl {
        Needs::ReadIfGet if !has_get() => KeyAccess::WRITE,
        Needs::WriteIfChange if !has("SET") && !has("INCRBY") => KeyAccess::READ,
        _ => declared_access(keys),
    }
}

/// Translates the words of a key specification.
pub(super) fn declared_access(keys: &KeySpec) -> KeyAccess {
    keys.access.split(' ').fold(KeyAccess::METADATA, |access, word| match word {
        "access" => access.union(KeyAccess::READ),
        "insert" | "update" | "delete" => access.union(KeyAccess::WRITE),
        _ => access,
    })
}

/// Returns each argument that follows the word `option`.
fn values_of<'a>(option: &'static str, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
    args.windows(2).filter(move |pair| is(&pair[0], option)).map(|pair| &pair[1])
}

/// Returns what all keys between two bounds begin with. A bound starts with `[`, `(`, `-` or `+`.
fn common_prefix<'a>(from: &'a [u8], to: &[u8]) -> &'a [u8] {
    let from = from.get(1..).unwrap_or_default();
    let to = to.get(1..).unwrap_or_default();
    let length = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    &from[..length]
}

fn change_filter(options: &[Bytes]) -> Need<'_> {
    for [option, value] in options.as_chunks().0 {
        if is(option, "KEY") {
            return Need::Key(value, KeyAccess::READ);
        }
        if is(option, "PREFIX") {
            return Need::Prefix(value);
        }
    }
    Need::Prefix(b"")
}
