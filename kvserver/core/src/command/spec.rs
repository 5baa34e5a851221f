//! One row of the command table, and the lookup of rows by name and by number.

use super::Local;
use super::acl::Needs;
use super::prelude::*;
use super::table::{COMMANDS, INTERNAL};

macro_rules! flags {
    ($($(#[$doc:meta])* $flag:ident = $bit:literal $($name:literal)?;)*) => {
        pub mod flag {
            $($(#[$doc])* pub const $flag: u32 = 1 << $bit;)*
            /// The flags that `COMMAND` shows.
            pub const NAMES: &[(u32, &str)] = &[$($(($flag, $name),)?)*];
        }
    };
}

flags! {
    WRITE = 0 "write";
    READONLY = 1 "readonly";
    /// Refused when memory or disks are full.
    DENYOOM = 2 "denyoom";
    ADMIN = 3 "admin";
    PUBSUB = 4 "pubsub";
    NOSCRIPT = 5 "noscript";
    BLOCKING = 6 "blocking";
    FAST = 7 "fast";
    NO_AUTH = 8 "no_auth";
    NO_MULTI = 9 "no_multi";
    ALLOW_BUSY = 10 "allow_busy";
    DANGEROUS = 11;
    /// Counts as a write for `CLIENT PAUSE` and for read-only scripts.
    MAY_REPLICATE = 12;
    /// May run Lua.
    LUA = 13;
    /// Reads keys that its arguments do not name.
    ALL_KEYS = 14;
    /// Not queued by `MULTI`.
    IMMEDIATE = 15;
    /// Allowed on a subscribed RESP2 connection.
    SUBSCRIBED = 16;
    /// Allowed only from the node's own host.
    LOOPBACK = 17;
    /// Leaves the idle time of its keys alone.
    NO_TOUCH = 18;
    /// May visit every element of its keys, however short its reply is. Below feature level 6 a
    /// script is charged for all of them; from then on, for the store's `work`.
    LINEAR = 19;
    /// A read that a follower forwards, so that its own lag does not delay it.
    AT_LEADER = 20;
}

pub const NUMBERS: usize = 512;

/// Where a group of keys is, from the argument `start` on.
#[derive(Clone, Copy, Debug)]
pub enum Search {
    /// Up to `last`, which counts from the end if it is negative.
    Range { last: i64, step: usize },
    /// After their number.
    Counted,
    /// One, after this keyword.
    After(&'static str),
    /// The first half of what follows `STREAMS`.
    Streams,
    /// That argument, or all after the option `KEYS`.
    Migrate,
}

#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    pub start: usize,
    pub search: Search,
    /// The words of Redis's key specifications, such as `RW insert`.
    pub access: &'static str,
}

impl KeySpec {
    pub fn positions(&self, args: &[Bytes]) -> impl Iterator<Item = usize> + use<> {
        let (start, count, step) = match self.search {
            Search::Range { last, step } => {
                (self.start, ranks(self.start as i64, last, args.len()).len(), step)
            }
            Search::Counted => {
                // A call that counts more keys than it has is invalid, and uses none.
                let keys = args.get(self.start).and_then(|keys| count(keys).ok());
                (
                    self.start + 1,
                    keys.filter(|keys| *keys < args.len() - self.start).unwrap_or(0),
                    1,
                )
            }
            Search::After(word) => {
                let at = (self.start + 1..args.len()).rfind(|at| is(&args[at - 1], word));
                (at.unwrap_or(args.len()), 1, 1)
            }
            Search::Streams => {
                let mut at = 1;
                while let Some(word) = args.get(at).filter(|word| !is(word, "STREAMS")) {
                    // A group or a consumer may be named like the keyword.
                    at += if is(word, "GROUP") { 3 } else { 1 };
                }
                (at + 1, args.len().saturating_sub(at + 1) / 2, 1)
            }
            Search::Migrate => {
                let keys = super::migrate::key_positions(args);
                (keys.start, keys.len(), 1)
            }
        };
        (start..(start + count).min(args.len())).step_by(step)
    }
}

type Check = fn(&[Bytes]) -> Parsed<()>;
type Reading = fn(Reader, &[Bytes]) -> Outcome;
type Writing = fn(&mut Writer, &[Bytes]) -> Outcome;

/// How a command runs. A connection prefers `local`, and an entry of the log prefers `update`.
#[derive(Clone, Copy)]
pub struct Action {
    /// The permissions that a call needs.
    pub(crate) acl: Needs,
    pub check: Check,
    pub(crate) query: Option<Reading>,
    pub update: Option<Writing>,
    pub local: Option<Local>,
}

impl Action {
    pub const NONE: Action =
        Action { acl: Needs::Keys, check: |_| Ok(()), query: None, update: None, local: None };

    pub fn is_of_store(&self) -> bool {
        self.query.is_some() || self.update.is_some()
    }
}

/// A command of the table.
pub struct Spec {
    /// Identifies the command in the log, so it never changes.
    pub number: u16,
    /// The feature level from which on all members know the number.
    pub(crate) level: u32,
    /// `parent|child` for a subcommand.
    pub name: &'static str,
    /// The first argument.
    pub word: &'static str,
    pub arity: i32,
    pub group: &'static str,
    pub(crate) flags: u32,
    pub keys: &'static [KeySpec],
    pub action: Action,
    pub syntax: &'static str,
    pub summary: &'static str,
    pub subcommands: &'static [Spec],
}

impl core::fmt::Debug for Spec {
    fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        out.write_str(self.name)
    }
}

/// Returns a name up to its `|`.
pub(super) const fn first_word(name: &str) -> &str {
    let mut length = 0;
    while length < name.len() && name.as_bytes()[length] != b'|' {
        length += 1;
    }
    name.split_at(length).0
}

const PLACES: usize = 1024;

/// Hashes a name in any case.
const fn place(mut name: &[u8]) -> usize {
    let mut hash = 0_usize;
    while let [byte, rest @ ..] = name {
        (hash, name) = (hash.wrapping_mul(37).wrapping_add((*byte | 0x20) as usize), rest);
    }
    hash % PLACES
}

struct Index {
    /// Open addressing; no subcommands.
    by_name: [Option<&'static Spec>; PLACES],
    by_number: [Option<&'static Spec>; NUMBERS],
}

impl Index {
    const fn add(&mut self, mut specs: &'static [Spec], is_top: bool) {
        while let [spec, rest @ ..] = specs {
            assert!(
                self.by_number[spec.number as usize].replace(spec).is_none(),
                "a number is used twice"
            );
            let mut at = place(spec.name.as_bytes());
            while self.by_name[at].is_some() {
                at = (at + 1) % PLACES;
            }
            self.by_name[at] = if is_top { Some(spec) } else { None };
            self.add(spec.subcommands, false);
            specs = rest;
        }
    }
}

static INDEX: Index = {
    let mut index = Index { by_name: [None; PLACES], by_number: [None; NUMBERS] };
    index.add(COMMANDS, true);
    index.add(INTERNAL, false);
    index
};

impl Spec {
    /// Returns the name in lower case.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the number of arguments, including the name. A negative number is a minimum.
    pub fn arity(&self) -> i32 {
        self.arity
    }

    /// Returns the fixed key positions as Redis does: first, last (-1: the last argument), step.
    pub fn key_range(&self) -> (i64, i64, i64) {
        let ranges = self.keys.iter().filter_map(|keys| match keys.search {
            Search::Range { last, step } => Some((keys.start as i64, last, step as i64)),
            _ => None,
        });
        ranges.reduce(|(first, ..), (_, last, step)| (first, last, step)).unwrap_or_default()
    }

    /// Returns all commands, each before its subcommands.
    pub fn all() -> impl Iterator<Item = &'static Spec> {
        COMMANDS.iter().flat_map(Spec::family)
    }

    pub fn family(&'static self) -> impl Iterator<Item = &'static Spec> {
        core::iter::once(self).chain(self.subcommands)
    }

    pub(crate) fn numbered(number: u64) -> Option<&'static Spec> {
        *INDEX.by_number.get(number as usize)?
    }

    /// Finds a command by its first argument.
    pub(crate) fn named(name: &[u8]) -> Option<&'static Spec> {
        let places = place(&name[..name.len().min(32)])..;
        places.map_while(|at| INDEX.by_name[at % PLACES]).find(|spec| is(name, spec.name))
    }

    /// Finds a command or a subcommand by its name in the table.
    pub fn with_full_name(name: &[u8]) -> Option<&'static Spec> {
        Self::named(name.split(|byte| *byte == b'|').next()?)?
            .family()
            .find(|spec| is(name, spec.name))
    }

    /// Finds the command or subcommand of a request.
    pub fn of(args: &[Bytes]) -> Parsed<&'static Spec> {
        let spec =
            args.first().and_then(|name| Self::named(name)).ok_or_else(|| unknown_command(args))?;
        let Some(word) = args.get(1).filter(|_| !spec.subcommands.is_empty()) else {
            return Ok(spec);
        };
        let found =
            spec.subcommands.iter().find(|child| is(word, &child.name[spec.name.len() + 1..]));
        found.ok_or_else(|| {
            let parent = spec.name.to_uppercase();
            error!("ERR unknown subcommand '{}'. Try {parent} HELP.", text(word))
        })
    }

    pub fn check_arity(&'static self, arguments: usize) -> Parsed<&'static Spec> {
        let expected = self.arity.unsigned_abs() as usize;
        ensure!(
            arguments == expected || (self.arity < 0 && arguments > expected),
            wrong_arity(self.name)
        );
        Ok(self)
    }

    /// Whether it has any of these flags.
    pub fn has(&self, flags: u32) -> bool {
        self.flags & flags != 0
    }

    /// Returns the ACL categories, without their `@`.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        let group = match self.group {
            "generic" => Some("keyspace"),
            "sorted-set" => Some("sortedset"),
            "transactions" => Some("transaction"),
            "server" | "cluster" => self.has(flag::WRITE | flag::ALL_KEYS).then_some("keyspace"),
            group => Some(group),
        };
        let by = |flags, category| self.has(flags).then_some(category);
        // As in Redis, `+@read` grants no scripts.
        let reads = by(flag::READONLY, "read").filter(|_| !self.has(flag::LUA));
        let access = reads.or(by(flag::WRITE, "write"));
        let speed = by(flag::FAST, "fast").or(Some("slow"));
        let first = if group == Some("keyspace") { [group, access] } else { [access, group] };
        let rest = [
            by(flag::ADMIN, "admin"),
            speed,
            by(flag::BLOCKING, "blocking"),
            by(flag::ADMIN | flag::DANGEROUS, "dangerous"),
        ];
        first.into_iter().chain(rest).flatten()
    }
}

/// Redis quotes up to 128 bytes of the arguments together.
pub(super) fn unknown_command(args: &[Bytes]) -> Frame {
    let mut quoted = String::new();
    for argument in args.iter().skip(1) {
        let Some(left @ 1..) = 128_usize.checked_sub(quoted.len()) else { break };
        quoted += &format!("'{}' ", text(&argument[..argument.len().min(left)]));
    }
    error!(
        "ERR unknown command '{}', with args beginning with: {quoted}",
        text(args.first().map_or(&[], |name| name))
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use squall_api::features::LEVEL;

    use super::*;

    /// For each feature level: how many commands it added, and a checksum of their numbers and
    /// names. A node of that level stops at an entry with any other number.
    const ADDED_AT_LEVEL: [(u32, (usize, u32)); 4] =
        [(1, (48, 2416209474)), (4, (312, 861940160)), (5, (28, 56820433)), (6, (4, 3145278832))];

    #[test]
    fn commands_of_a_feature_level_never_change() {
        let mut added = BTreeMap::<u32, (usize, u32)>::new();
        for spec in INDEX.by_number.iter().flatten() {
            assert!(spec.level <= LEVEL, "'{}' needs a higher features::LEVEL", spec.name);
            let (count, checksum) = added.entry(spec.level).or_default();
            let row = format!("{} {}\n", spec.number, spec.name);
            (*count, *checksum) = (*count + 1, crc32c::crc32c_append(*checksum, row.as_bytes()));
        }
        assert_eq!(
            added,
            BTreeMap::from(ADDED_AT_LEVEL),
            "a new command needs a level that no release has; see CONTRIBUTING.md"
        );
    }
}
