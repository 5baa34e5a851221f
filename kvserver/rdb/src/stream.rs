//! Reads streams. A node is a listpack whose entries are relative to a first id and first names.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Read;

use crate::code::*;
use crate::input::Input;
use crate::packed::{Packed, Packing};
use crate::value::Visit;
use crate::{Element, Error, StreamId};

const NODE: &str = "stream node";
const PENDING: &str = "list of pending entries";
/// The memory that a field of one entry takes here, besides its bytes.
const FIELD_BYTES: u64 = 128;

pub(crate) fn halves(id: StreamId) -> [u64; 2] {
    [(id >> 64) as u64, id as u64]
}

fn join(ms: u64, sequence: u64) -> StreamId {
    StreamId::from(ms) << 64 | StreamId::from(sequence)
}

impl<R: Read> Input<R> {
    pub fn id(&mut self) -> Result<StreamId, Error> {
        Ok(join(self.length()?, self.length()?))
    }

    pub fn stream<E: From<Error>>(&mut self, code: u8, visit: Visit<E>) -> Result<(), E> {
        let (mut count, mut lowest, mut highest) = (0, None, None);
        for _ in 0..self.length()? {
            count += self.node(&mut lowest, &mut highest, visit)?;
        }
        let (length, last_id) = (self.length()?, self.id()?);
        self.ensure(length == count && highest <= Some(last_id), "stream counters")?;
        let (_first_id, max_deleted_id, entries_added) =
            if code >= STREAM_2 { (self.id()?, self.id()?, self.length()?) } else { (0, 0, count) };
        visit(Element::Counters { last_id, max_deleted_id, entries_added })?;
        // The first format lacks how much a group has read. That is evident only at the ends.
        let estimate = |read_id| match lowest {
            Some(lowest) if read_id <= lowest => Some(u64::from(read_id == lowest)),
            _ => (count == 0 || read_id == last_id).then_some(count),
        };
        for _ in 0..self.length()? {
            self.group(code, estimate, visit)?;
        }
        if code >= STREAM_4 {
            self.producers = self.read_producers()?;
        }
        Ok(())
    }

    /// Returns the number of entries that are not deleted.
    fn node<E: From<Error>>(
        &mut self,
        lowest: &mut Option<StreamId>,
        highest: &mut Option<StreamId>,
        visit: Visit<E>,
    ) -> Result<u64, E> {
        let (key, bytes) = (self.string()?, self.string()?);
        let base = halves(StreamId::from_be_bytes(self.require(key.try_into().ok(), NODE)?));
        let items = &mut self.require(Packed::new(Packing::Listpack, &bytes), NODE)?;
        let number = |items: &mut Packed| self.require(items.number::<i64>(), NODE);
        let (live, _deleted, name_count) = (number(items)?, number(items)?, number(items)?);
        let names = self.items(items, name_count)?;
        self.ensure(number(items)? == 0, NODE)?;
        let mut count = 0;
        while !items.is_done() {
            let (flags, ms, sequence) = (number(items)?, number(items)?, number(items)?);
            let id = join(base[0].wrapping_add_signed(ms), base[1].wrapping_add_signed(sequence));
            let shares_names = flags & ENTRY_SAME_FIELDS != 0;
            let own = if shares_names { name_count } else { number(items)?.saturating_mul(2) };
            let (own, _back_count) = (self.items(items, own)?, number(items)?);
            if flags & ENTRY_DELETED != 0 {
                continue;
            }
            self.ensure(highest.replace(id) < Some(id), "order of stream entries")?;
            lowest.get_or_insert(id);
            let fields: Vec<&[u8]> = if shares_names {
                names.iter().zip(&own).flat_map(|(name, value)| [&**name, value]).collect()
            } else {
                own.iter().map(|item| &**item).collect()
            };
            visit(Element::Entry { id, fields: &fields })?;
            count += 1;
        }
        self.ensure(count == live, NODE)?;
        Ok(count as u64)
    }

    fn items<'a>(&self, items: &mut Packed<'a>, count: i64) -> Result<Vec<Cow<'a, [u8]>>, Error> {
        self.check_size((count as u64).saturating_mul(FIELD_BYTES))?;
        self.require((0..count).map(|_| items.item()).collect(), NODE)
    }

    fn group<E: From<Error>>(
        &mut self,
        code: u8,
        estimate: impl Fn(StreamId) -> Option<u64>,
        visit: Visit<E>,
    ) -> Result<(), E> {
        let (name, last_id) = (&self.string()?, self.id()?);
        let entries_read = if code >= STREAM_2 { Some(self.length()?) } else { estimate(last_id) };
        let entries_read = entries_read.filter(|read| i64::try_from(*read).is_ok());
        visit(Element::Group { name, last_id, entries_read })?;
        let mut unowned = BTreeMap::new();
        for _ in 0..self.length()? {
            let id = StreamId::from_be_bytes(self.array()?);
            let delivery = (self.time_ms()?.unwrap_or(0), self.length()?);
            self.ensure(unowned.insert(id, delivery).is_none(), PENDING)?;
        }
        for _ in 0..self.length()? {
            let (name, seen_ms) = (&self.string()?, self.time_ms()?.unwrap_or(0));
            if code >= STREAM_3 {
                let _active_ms = self.time_ms()?;
            }
            visit(Element::Consumer { name, seen_ms })?;
            self.pending(&mut unowned, visit)?;
        }
        if code >= STREAM_5 {
            if !unowned.is_empty() {
                visit(Element::Consumer { name: b"", seen_ms: 0 })?;
            }
            self.pending(&mut unowned, visit)?;
        }
        Ok(self.ensure(unowned.is_empty(), PENDING)?)
    }

    fn pending<E: From<Error>>(
        &mut self,
        unowned: &mut BTreeMap<StreamId, (u64, u64)>,
        visit: Visit<E>,
    ) -> Result<(), E> {
        (0..self.length()?).try_for_each(|_| {
            let id = StreamId::from_be_bytes(self.array()?);
            let (delivered_ms, deliveries) = self.require(unowned.remove(&id), PENDING)?;
            visit(Element::Pending { id, delivered_ms, deliveries })
        })
    }
}
