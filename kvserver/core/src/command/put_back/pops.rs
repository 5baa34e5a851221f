//! Puts back what a blocking command took from a list or a sorted set.

use super::issues_receipts;
use crate::command::data_types::collection::Queue;
use crate::command::data_types::list::{Search, end_keyword, push_event};
use crate::command::prelude::*;
use crate::command::{Call, Internal};
use crate::store::Fingerprint;
use crate::store::types::{End, List, SortedSet};

/// Stands for no expiry in a receipt.
const NO_EXPIRY: u64 = 0;

fn fingerprint(database: usize, key: &[u8], element: &[u8]) -> Fingerprint {
    crc32c::crc32c_append(crc32c::crc32c_append(database as u32, key), element)
}

pub(super) fn next_element(db: Reader, key: &[u8], end: End) -> Option<Fingerprint> {
    let list = db.find::<List>(key).ok()??;
    let element = list.get(end.ranks(1, list.len()).start)?;
    Some(fingerprint(db.store.selected_index(), key, element))
}

/// Where a pop takes its elements.
pub(crate) struct PopSource {
    pub(super) key: Bytes,
    pub(super) end: End,
    /// Orders the pops of one list: the store's revision when the elements were first taken.
    pub(super) taken: u64,
    /// The key's, which ends with its last element. In log time.
    pub(super) expiry_ms: Option<u64>,
}

impl PopSource {
    /// Returns the source of a pop that is about to run, if it needs a receipt.
    pub fn before_pop(db: &mut Writer, key: &Bytes, end: End) -> Option<Self> {
        if !issues_receipts(db) {
            return None;
        }
        let expiry_ms = db.read().record(key)?.expires_at_ms();
        let taken = Self::first_taken(db, key, end).unwrap_or(db.store.revision());
        // A slice would keep a whole log entry in the session table.
        Some(Self { key: Bytes::copy_from_slice(key), end, taken, expiry_ms })
    }

    /// An element that has come back keeps its rank if its next client leaves, too.
    fn first_taken(db: &mut Writer, key: &[u8], end: End) -> Option<u64> {
        db.store.put_backs.forget_old(db.now_ms);
        if db.store.put_backs.is_empty() {
            return None;
        }
        let element = next_element(db.read(), key, end)?;
        db.store.put_backs.forget(element)
    }

    pub fn receipt_of_pop(self, of: Type) -> Call {
        let undo = if of == Type::List { Internal::Unpop } else { Internal::Unzpop };
        Call::internal(undo, self.encode())
    }

    pub fn receipt_of_move(self, destination: &[u8], end: End) -> Call {
        let destination = [Bytes::copy_from_slice(destination), end_keyword(end).into()];
        Call::internal(Internal::Unmove, self.encode().into_iter().chain(destination))
    }

    fn encode(self) -> [Bytes; 4] {
        let taken = self.taken.to_string().into();
        let expiry_ms = self.expiry_ms.unwrap_or(NO_EXPIRY).to_string().into();
        [self.key, end_keyword(self.end).into(), taken, expiry_ms]
    }

    /// Parses `key end taken expiry` after a command's name, and returns the other arguments, too.
    fn parse(args: &[Bytes]) -> Parsed<(Self, &[Bytes])> {
        let [_name, key, end, taken, expiry_ms, rest @ ..] = args else { return Err(SYNTAX_ERROR) };
        let source = Self {
            key: key.clone(),
            end: List::parse_end(end)?,
            taken: integer(taken)? as u64,
            expiry_ms: Some(integer(expiry_ms)? as u64).filter(|at_ms| *at_ms != NO_EXPIRY),
        };
        Ok((source, rest))
    }

    /// Runs `insert`. A key that this creates again gets its expiry, or stays absent after it.
    fn restore(&self, db: &mut Writer, insert: impl FnOnce(&mut Writer) -> Parsed<()>) -> Outcome {
        let expiry_ms = self.expiry_ms.filter(|_| db.read().record(&self.key).is_none());
        if expiry_ms.is_some_and(|at_ms| at_ms <= db.now_ms) {
            return Ok(Frame::OK);
        }
        insert(db)?;
        if expiry_ms.is_some() {
            db.store.set_expiry(&self.key, expiry_ms);
        }
        Ok(Frame::OK)
    }

    /// Inserts elements, in the order of their pop, behind those that were taken before them.
    fn restore_list(&self, db: &mut Writer, elements: &[Bytes]) -> Outcome {
        let Self { key, end, taken, .. } = self;
        let database = db.store.selected_index();
        let fingerprint = |element: &[u8]| fingerprint(database, key, element);
        self.restore(db, |db| {
            let list = db.read().get::<List>(key)?;
            let inwards = list.range(0..list.len(), end.inwards()).map(fingerprint);
            let ahead = db.store.put_backs.count_ahead(*taken, inwards);
            db.edit(key, push_event(*end), |list: &mut List| {
                for (depth, element) in paced((ahead..).zip(elements)) {
                    let rank = if *end == End::Left { depth } else { list.len() - depth };
                    list.insert(rank, &[element]);
                }
            })?;
            for element in paced(elements) {
                db.store.put_backs.remember(fingerprint(element), *taken, db.now_ms);
            }
            Ok(())
        })
    }
}

/// `unpop SOURCE element ...`
pub fn unpop(args: &[Bytes]) -> Parsed<impl Update> {
    let (source, elements) = PopSource::parse(args)?;
    Ok(move |db: &mut Writer| source.restore_list(db, elements))
}

/// `unmove SOURCE destination end element`. An element that has left the destination is another
/// client's by now.
pub fn unmove(args: &[Bytes]) -> Parsed<impl Update> {
    let (source, [destination, end, element]) = PopSource::parse(args)? else {
        return Err(SYNTAX_ERROR);
    };
    let end = List::parse_end(end)?;
    Ok(move |db: &mut Writer| {
        // Check the source's type before the element leaves the destination.
        db.read().find::<List>(&source.key)?;
        let was_there = db.edit(destination, "lrem", |list: &mut List| {
            let rank = Search::new(element, end).ranks_in(list).next();
            let Some(rank) = rank else { return false };
            list.remove(rank..rank + 1);
            true
        })?;
        if was_there {
            source.restore_list(db, core::slice::from_ref(element))
        } else {
            Ok(Frame::OK)
        }
    })
}

/// `unzpop SOURCE member score ...`. A member that was added again keeps its newer score.
pub fn unzpop(args: &[Bytes]) -> Parsed<impl Update> {
    let (source, pairs) = PopSource::parse(args)?;
    let mut members = Vec::new();
    for [member, score] in pairs.as_chunks().0 {
        members.push((member, parse_double(score).ok_or(SYNTAX_ERROR)?));
    }
    Ok(move |db: &mut Writer| {
        source.restore(db, |db| {
            db.edit(&source.key, "zadd", |set: &mut SortedSet| {
                for (member, score) in paced(members) {
                    if set.score(member).is_none() {
                        set.set(member, None, score);
                    }
                }
            })
        })
    })
}
