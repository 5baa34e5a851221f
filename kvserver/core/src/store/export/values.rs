//! The commands that create a value, or turn one into another.
//!
//! A small value is written again. Of a large one only the differences are, so a busy queue of a
//! million elements costs as much as its traffic.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::ExportView;
use super::commands::{KeyCommands, word};
use super::lists::{self, ListChange};
use super::streams::{StreamChange, has_valid_counters};
use crate::host::{io, paced};
use crate::store::Record;
use crate::store::types::{
    Array, Collection, Contents, Hash, Json, List, Set, SortedSet, Stream, Type, Typed,
};

/// A key that was to expire within this time may be gone from the other server already.
const EXPIRY_MARGIN_MS: u64 = 5000;
/// The unit in which long strings are compared and written.
const BLOCK_BYTES: usize = 4096;

impl ExportView {
    /// For a server that lacks the key.
    pub(super) fn create(&self, new: &Record, out: &mut KeyCommands) -> io::Result<()> {
        let seed = self.dumper.seed();
        match new.value_type() {
            Type::String => {
                return match self.expiry_word(new.expires_at_ms()) {
                    Some(expiry) => out.send("SET", &[new.value_slice(), b"PXAT", &expiry]),
                    None => out.send("SET", &[new.value_slice()]),
                };
            }
            Type::List => lists::create(&*self.open::<List>(new)?, out),
            Type::Set => change_set(&Set::new(seed), &*self.open(new)?, out),
            Type::SortedSet => change_sorted_set(&SortedSet::new(seed), &*self.open(new)?, out),
            Type::Hash => self.change_hash(&Hash::new(seed), &*self.open(new)?, out),
            Type::Stream => match &*self.open::<Stream>(new)? {
                stream if has_valid_counters(stream) => {
                    StreamChange::create(stream, self.dumper, out)
                }
                _ => out.send("RESTORE", &[b"0", &self.payload(new)?]),
            },
            Type::Array => change_array(&Array::new(seed), &*self.open(new)?, out),
            Type::Json => out.send("JSON.SET", &[b"$", &self.open::<Json>(new)?.to_text()]),
            Type::Bloom => out.send("RESTORE", &[b"0", &self.payload(new)?]),
        }?;
        self.set_expiry(new, out)
    }

    /// For a server that may have anything in the key.
    pub(super) fn replace(&self, new: &Record, out: &mut KeyCommands) -> io::Result<()> {
        if new.value_type() != Type::String {
            out.delete()?;
        }
        self.create(new, out)
    }

    /// For a server that has `old`, unless that has expired.
    pub(super) fn update(
        &self,
        old: &Record,
        new: &Record,
        out: &mut KeyCommands,
    ) -> io::Result<()> {
        let horizon_ms = self.now_ms + EXPIRY_MARGIN_MS;
        if old.expires_at_ms().is_some_and(|at_ms| at_ms <= horizon_ms) {
            return self.replace(new, out);
        }
        // The key must not expire between two commands: the second would create a part of it.
        let mut in_place = |change: &dyn Fn(&mut KeyCommands) -> io::Result<()>| {
            if old.expires_at_ms().is_some() {
                out.send("PERSIST", &[])?;
            }
            change(out)?;
            self.set_expiry(new, out)
        };
        match (old.large(), new.large()) {
            (Some(Collection::Set(old)), Some(Collection::Set(new))) => {
                return in_place(&|out| change_set(old, new, out));
            }
            (Some(Collection::SortedSet(old)), Some(Collection::SortedSet(new))) => {
                return in_place(&|out| change_sorted_set(old, new, out));
            }
            (Some(Collection::Hash(old)), Some(Collection::Hash(new))) => {
                return in_place(&|out| self.change_hash(old, new, out));
            }
            (Some(Collection::Array(old)), Some(Collection::Array(new))) => {
                return in_place(&|out| change_array(old, new, out));
            }
            (Some(Collection::List(old)), Some(Collection::List(new))) => {
                if let Some(change) = ListChange::plan(old, new, self.revision()) {
                    return in_place(&|out| change.write(out));
                }
            }
            (Some(Collection::Stream(old)), Some(Collection::Stream(new))) => {
                if let Some(change) = StreamChange::plan(old, new, self.dumper) {
                    return in_place(&|out| change.write(out));
                }
            }
            _ => {}
        }
        if let (Some(old), Some(new)) = (old.shared(), new.shared())
            && (BLOCK_BYTES..=new.len()).contains(&old.len())
        {
            return in_place(&|out| change_string(old, new, out));
        }
        self.replace(new, out)
    }

    pub(super) fn open<'a, T: Typed>(&self, record: &'a Record) -> io::Result<Cow<'a, T>> {
        record.collection(self.dumper.seed()).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    pub(super) fn expiry_word(&self, log_time_ms: Option<u64>) -> Option<Vec<u8>> {
        // Redis refuses 0, and what overflows its signed numbers.
        log_time_ms.map(|at_ms| word(self.dumper.to_unix_ms(at_ms).clamp(1, i64::MAX as u64)))
    }

    fn set_expiry(&self, record: &Record, out: &mut KeyCommands) -> io::Result<()> {
        let Some(expiry) = self.expiry_word(record.expires_at_ms()) else { return Ok(()) };
        out.send("PEXPIREAT", &[&expiry])
    }

    /// No command depends on the field's earlier state, so fields may expire at any time.
    fn change_hash(&self, old: &Hash, new: &Hash, out: &mut KeyCommands) -> io::Result<()> {
        let gone = old.unshared(new).filter(|(name, _)| new.get(name).is_none());
        out.send_all("HDEL", &[], gone.map(|(name, _)| [name]))?;
        let written = || {
            new.unshared(old).filter(|(name, value)| {
                old.get(name) != Some(*value) || old.expiry_ms(name) != new.expiry_ms(name)
            })
        };
        // `HSET` also removes an expiry.
        out.send_all("HSET", &[], written().map(|(name, value)| [name, value]))?;
        if new.next_expiry_ms().is_some() {
            for (name, _) in written() {
                if let Some(expiry) = self.expiry_word(new.expiry_ms(name)) {
                    out.send("HPEXPIREAT", &[&expiry, b"FIELDS", b"1", name])?;
                }
            }
        }
        Ok(())
    }
}

/// `new` is at least as long as `old`.
fn change_string(old: &[u8], new: &[u8], out: &mut KeyCommands) -> io::Result<()> {
    let mut old_blocks = old.chunks(BLOCK_BYTES);
    for (index, block) in paced(new.chunks(BLOCK_BYTES)).enumerate() {
        if old_blocks.next() != Some(block) {
            out.send("SETRANGE", &[&word(index * BLOCK_BYTES), block])?;
        }
    }
    Ok(())
}

/// Deletes last, because a key without values would lose its next index.
fn change_array(old: &Array, new: &Array, out: &mut KeyCommands) -> io::Result<()> {
    let written = new.unshared(old).filter(|(index, value)| old.get(*index) != Some(*value));
    let pairs = written.map(|(index, value)| [Cow::Owned(word(index)), value.into()]);
    out.send_all("ARMSET", &[], pairs)?;
    let gone = old.unshared(new).filter(|(index, _)| new.get(*index).is_none());
    out.send_all("ARDEL", &[], gone.map(|(index, _)| [word(index)]))?;
    if old.next_index() != new.next_index() {
        out.send("ARSEEK", &[&word(new.next_index())])?;
    }
    Ok(())
}

fn change_set(old: &Set, new: &Set, out: &mut KeyCommands) -> io::Result<()> {
    for (name, own, other) in [("SREM", old, new), ("SADD", new, old)] {
        let members = own.unshared_members(other).filter(|member| !other.contains(member));
        out.send_all(name, &[], members.map(|member| [member]))?;
    }
    Ok(())
}

fn change_sorted_set(old: &SortedSet, new: &SortedSet, out: &mut KeyCommands) -> io::Result<()> {
    let gone = old.unshared(new).filter(|(member, _)| new.score(member).is_none());
    out.send_all("ZREM", &[], gone.map(|(member, _)| [member]))?;
    let written = new.unshared(old).filter(|(member, score)| old.score(member) != Some(*score));
    // The shortest text that parses to the same number.
    let score_word = |score: f64| Cow::Owned(word(format_args!("{score:e}")));
    out.send_all("ZADD", &[], written.map(|(member, score)| [score_word(score), member.into()]))
}
