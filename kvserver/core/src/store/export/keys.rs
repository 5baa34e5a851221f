//! Finds the keys in which two views differ, and writes commands or checks for them.

use core::cmp::Ordering;

use super::ExportView;
use super::commands::{KeyCommands, Output, word};
use crate::host::{io, yield_to_fibers};
use crate::store::bucket::Bucket;
use crate::store::hash::{HASH_BITS, SLOTS};
use crate::store::types::Type;
use crate::store::{Pass, Record};

/// Other fibers run after this many records were compared.
const RECORDS_PER_YIELD: usize = 1024;
/// From this size on, only the first comparison has the whole value.
const LARGE_BYTES_MIN: u64 = 256 << 10;

/// A key in which two views differ.
#[derive(Clone, Copy)]
enum Difference<'a> {
    Removed(&'a Record),
    Written { old: Option<&'a Record>, new: &'a Record },
}

impl<'a> Difference<'a> {
    fn key(self) -> &'a [u8] {
        let (Self::Removed(record) | Self::Written { new: record, .. }) = self;
        record.key()
    }
}

/// Sends `SELECT` before the first command, and whenever the database changes.
struct Selection<'a> {
    out: Output<'a>,
    database: Option<usize>,
}

impl Selection<'_> {
    fn of_key<'a>(&'a mut self, database: usize, key: &'a [u8]) -> io::Result<KeyCommands<'a>> {
        if self.database.replace(database) != Some(database) {
            (self.out)(&[b"SELECT", &word(database)])?;
        }
        Ok(KeyCommands { key, out: self.out })
    }
}

/// All functions fail only with the errors of `out`, or for an unreadable cold value.
impl ExportView {
    /// Whether [`Self::write_changes`] can start from `old`. A corrected clock moves all expiries.
    pub fn continues(&self, old: &Self) -> bool {
        self.dumper == old.dumper
    }

    /// Writes the commands that turn a server with the keys of `old`, or without keys, into one
    /// with the keys of this view.
    ///
    /// The commands that change a part of an expiring value begin with `PERSIST`. If that replies
    /// with 0, the key has expired at that server, and needs [`Self::write_keys`].
    pub fn write_changes(&self, old: Option<&Self>, out: Output) -> io::Result<()> {
        let mut selection = Selection { out, database: None };
        self.compare(old, &mut |database, difference, pass| {
            let commands = &mut selection.of_key(database, difference.key())?;
            match difference {
                Difference::Removed(_) => commands.delete(),
                Difference::Written { old: None, new } => self.create(&*pass.load(new)?, commands),
                Difference::Written { old: Some(old), new } => {
                    self.update(&*pass.load(old)?, &*pass.load(new)?, commands)
                }
            }
        })
    }

    /// Writes the commands that replace or delete some keys, whatever a server has in them.
    pub fn write_keys<'a>(
        &self,
        keys: impl Iterator<Item = (usize, &'a [u8])>,
        out: Output,
    ) -> io::Result<()> {
        let mut selection = Selection { out, database: None };
        for (database, key) in keys {
            let commands = &mut selection.of_key(database, key)?;
            match self.databases[database].stored(key) {
                Some(record) => self.replace(&*Pass::default().load(record)?, commands),
                None => commands.delete(),
            }?;
        }
        Ok(())
    }

    /// Writes `database key expiry command reply` for each key that differs from `old`: what a copy
    /// must reply to `PEXPIRETIME` and to one more command. An empty word stands for nil.
    ///
    /// That command is `DUMP`. For a large value that `old` has too, it gives only the length, so
    /// that a busy queue does not take as long in each comparison as in the first.
    pub fn write_checks(&self, old: Option<&Self>, out: Output) -> io::Result<()> {
        self.compare(old, &mut |database, difference, pass| {
            let (database, key) = (word(database), difference.key());
            let Difference::Written { old, new } = difference else {
                return out(&[&database, key, b"", b"DUMP", b""]);
            };
            let new = &*pass.load(new)?;
            let expiry = self.expiry_word(new.expires_at_ms()).unwrap_or_default();
            match length_check(new).filter(|_| old.is_some() && new.bytes() >= LARGE_BYTES_MIN) {
                Some((name, len)) => out(&[&database, key, &expiry, name.as_bytes(), &word(len)]),
                None => out(&[&database, key, &expiry, b"DUMP", &self.payload(new)?]),
            }
        })
    }

    fn compare(
        &self,
        old: Option<&Self>,
        visit: &mut dyn FnMut(usize, Difference, &Pass) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut compared, mut pass) = (0_usize, Pass::default());
        for (index, database) in self.databases.iter().enumerate() {
            let old_buckets = old.map_or(&[][..], |old| &old.databases[index].buckets);
            if old_buckets.is_empty() && database.buckets.is_empty() {
                continue;
            }
            for slot in 0..SLOTS {
                let [old, new] = [old_buckets, &database.buckets]
                    .map(|buckets| buckets.get(slot).unwrap_or(&Bucket::Empty));
                old.for_each_unshared(new, HASH_BITS, &mut |old, new| {
                    merge(old, new, |difference| {
                        compared += 1;
                        if compared.is_multiple_of(RECORDS_PER_YIELD) {
                            yield_to_fibers();
                        }
                        // Otherwise few of the following records differ.
                        if let (Some(Difference::Written { new, .. }), []) =
                            (difference, old_buckets)
                        {
                            pass.read_ahead(new, &database.buckets);
                        }
                        difference.map_or(Ok(()), |difference| visit(index, difference, &pass))
                    })
                })?;
            }
        }
        Ok(())
    }
}

/// Returns the command that gives the length of a value, and its reply, unless time changes that.
fn length_check(record: &Record) -> Option<(&'static str, usize)> {
    let name = match record.value_type() {
        Type::String => return Some(("STRLEN", record.value_slice().len())),
        Type::List => "LLEN",
        Type::Set => "SCARD",
        Type::SortedSet => "ZCARD",
        Type::Stream => "XLEN",
        Type::Array => "ARCOUNT",
        Type::Hash if record.field_expiry_ms().is_none() => "HLEN",
        Type::Hash | Type::Json | Type::Bloom => return None,
    };
    Some((name, record.large()?.len()))
}

/// Visits each key of two sorted sequences; with `None` if both have the same record.
fn merge<'a>(
    old: impl Iterator<Item = &'a Record>,
    new: impl Iterator<Item = &'a Record>,
    mut visit: impl FnMut(Option<Difference<'a>>) -> io::Result<()>,
) -> io::Result<()> {
    let mut old = old.peekable();
    for new in new {
        if old.next_if(|old| old.is_shared_with(new)).is_some() {
            visit(None)?;
            continue;
        }
        while let Some(removed) = old.next_if(|old| old.order(new) == Ordering::Less) {
            visit(Some(Difference::Removed(removed)))?;
        }
        let old = old.next_if(|old| old.order(new) == Ordering::Equal);
        let is_same = old.is_some_and(|old| old.is_shared_with(new));
        visit((!is_same).then_some(Difference::Written { old, new }))?;
    }
    old.try_for_each(|removed| visit(Some(Difference::Removed(removed))))
}
