//! What `kvctl backup undo` and the replayer exchange: entries, repairs and their form in the log.

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Point};
use squall_raft_core::types::{Entry, Index};

/// Changes a key unless a client has done so since the comparison, and replies whether it has.
/// Later undos recognize repairs in the log by this text, so it never changes.
const REPAIR_SCRIPT: &str = "-- kvctl backup undo
local version, expiry, payload = ARGV[2], ARGV[3], ARGV[4]
if string.format('%d', redis.call('VERSION', KEYS[1])[1]) ~= version then return 0 end
if KEYS[2] then
  redis.call('RENAME', KEYS[2], KEYS[1])
  if expiry == '0' then redis.call('PERSIST', KEYS[1])
  else redis.call('PEXPIREAT', KEYS[1], expiry) end
elseif payload then redis.call('RESTORE', KEYS[1], expiry, payload, 'ABSTTL', 'REPLACE')
else redis.call('UNLINK', KEYS[1]) end
return 1";

/// The actual history of a group, and the one without some requests.
pub trait Fork: Send {
    fn group(&self) -> GroupId;
    fn last_index(&self) -> Index;
    /// Applies those of `entries` that continue its log, up to a split.
    fn apply(&mut self, entries: &[Entry]) -> Result<(), ArchiveError>;
    fn has_split(&self) -> bool;
    /// Returns the forks that continue one that has split.
    fn take_children(&mut self) -> Result<Vec<Box<dyn Fork>>, ArchiveError>;
    /// Returns some of the selected keys in which the histories differ, in the order of the
    /// databases; none if they are equal. A key is returned again after any later write to it.
    fn next_repairs(
        &mut self,
        is_selected: &dyn Fn(&Key) -> bool,
    ) -> Result<Vec<Repair>, ArchiveError>;
    /// Returns the requests that it has omitted so far.
    fn omitted(&self) -> &[EntryName];
    /// Returns a request that is not omitted, although a repair in the log has undone it.
    fn other_undo(&self) -> Option<EntryName>;
    fn take_doubts(&mut self) -> Doubts;
    /// Returns the keys that a later request has copied to another partition, with a value that
    /// the wanted history lacks. No repair reaches those copies.
    fn take_copied_keys(&mut self) -> Vec<Key> {
        Vec::new()
    }
}

/// A request in a group's log. It displays as `kvctl backup log` shows it: `4711`, `5:4711.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryName {
    pub group: GroupId,
    pub index: Index,
    /// Its number from 1, if several share the entry.
    pub request: Option<NonZeroU32>,
}

impl EntryName {
    /// `position` counts the requests of the entry from 0.
    pub fn of(group: GroupId, index: Index, position: u32) -> Self {
        Self { group, index, request: NonZeroU32::new(position + 1).filter(|_| position > 0) }
    }

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const FORMS: &str = "write it as 4711 or 4711.2, or as 5:4711 in partition 5; a time \
                             belongs after --at";
        let (group, entry) = text.split_once(':').unwrap_or(("0", text));
        let group = group.parse().ok().and_then(GroupId::new).ok_or(FORMS)?;
        let (index, request) = entry.split_once('.').map_or((entry, None), |(a, b)| (a, Some(b)));
        let index = index.parse().map_err(|_| FORMS)?;
        let request = request.map(str::parse::<NonZeroU32>).transpose().map_err(|_| FORMS)?;
        // Before the first request is before the entry.
        Ok(Self { group, index, request: request.filter(|nth| nth.get() > 1) })
    }

    pub fn point(self) -> Point {
        Point::Before { index: self.index, request: self.request }
    }
}

impl fmt::Display for EntryName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if !self.group.is_root() {
            write!(f, "{}:", self.group)?;
        }
        write!(f, "{}", self.index)?;
        self.request.map_or(Ok(()), |request| write!(f, ".{request}"))
    }
}

/// A request to undo.
#[derive(Clone, Debug)]
pub struct Omission {
    pub entry: EntryName,
    /// The names of the commands that are omitted; none for all its writes.
    pub commands: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub database: u8,
    pub name: Bytes,
}

/// The replies of `DUMP` and `PEXPIRETIME`.
pub struct Value {
    pub payload: Vec<u8>,
    pub expiry_ms: Option<u64>,
}

pub struct Repair {
    pub key: Key,
    /// The key's version in the cluster, if it exists.
    pub version: Option<u64>,
    /// `None` deletes the key.
    pub value: Option<Value>,
    /// The memory by which the cluster grows.
    pub added_bytes: u64,
}

impl Repair {
    /// Returns its command. The key `staged` has the value, if that is too large for one command.
    pub fn command(&self, undone: &[EntryName], staged: Option<&str>) -> Vec<Bytes> {
        let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let keys = if staged.is_some() { "2" } else { "1" };
        let mut words =
            vec!["EVAL".into(), REPAIR_SCRIPT.into(), keys.into(), self.key.name.clone()];
        words.extend(staged.map(text));
        words.push(Vec::from_iter(undone.iter().map(ToString::to_string)).join(" ").into());
        words.push(self.version.unwrap_or(0).to_string().into());
        if let Some(Value { payload, expiry_ms }) = &self.value {
            words.push(expiry_ms.unwrap_or(0).to_string().into());
            words.extend(staged.is_none().then(|| Bytes::copy_from_slice(payload)));
        }
        words
    }
}

/// A [`Repair::command`] in the log.
pub struct LoggedRepair<'a> {
    pub key: &'a Bytes,
    pub undone: Vec<EntryName>,
    /// The key that has the value, or else the value itself; neither for a deletion.
    pub staged: Option<&'a Bytes>,
    pub payload: Option<&'a Bytes>,
}

pub fn parse_repair(command: &[Bytes]) -> Option<LoggedRepair<'_>> {
    let [_, script, keys, key, rest @ ..] = command else { return None };
    let undone = rest.get(usize::from(keys != "1")).filter(|_| script == REPAIR_SCRIPT)?;
    let undone = std::str::from_utf8(undone).ok()?.split(' ').map(EntryName::parse);
    let undone = undone.collect::<Result<_, _>>().ok()?;
    let (staged, payload) = if keys == "1" { (None, rest.get(3)) } else { (rest.first(), None) };
    Some(LoggedRepair { key, undone, staged, payload })
}

/// What an undo cannot set right.
#[derive(Debug, Default)]
pub struct Doubts {
    /// The commands whose clients would have got another reply.
    pub other_replies: u64,
    /// The first of them, each with another key.
    pub examples: Vec<Doubt>,
    /// A flush that is not omitted, and so deletes the keys again.
    pub later_flush: Option<EntryName>,
}

#[derive(Debug)]
pub struct Doubt {
    pub entry: EntryName,
    pub command: &'static str,
    pub key: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_parse_as_they_are_shown() {
        for text in ["4711", "4711.2", "5:4711", "5:4711.2"] {
            assert_eq!(EntryName::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(EntryName::parse("0:7.1"), EntryName::parse("7"));
        for text in ["", "5:", "200:1", "14:05:30", "1.0"] {
            assert!(EntryName::parse(text).is_err(), "{text}");
        }
    }
}
