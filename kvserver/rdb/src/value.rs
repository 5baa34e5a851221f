//! Turns each encoding of a value into elements. `stream.rs` has those of streams.

use std::io::Read;

use crate::code::*;
use crate::input::Input;
use crate::packed::{Packed, Packing, parse};
use crate::{Cause, Element, Error, Kind};

pub(crate) type Visit<'a, E> = &'a mut dyn FnMut(Element<'_>) -> Result<(), E>;

const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

impl<R: Read> Input<R> {
    pub fn kind(&self, code: u8) -> Result<Kind, Error> {
        let is_redis = self.version < VALKEY_VERSION;
        Ok(match code {
            STRING => Kind::String,
            LIST | LIST_ZIPLIST | QUICKLIST_1 | QUICKLIST_2 => Kind::List,
            SET | SET_INTSET | SET_LISTPACK => Kind::Set,
            ZSET | ZSET_TEXT | ZSET_ZIPLIST | ZSET_LISTPACK => Kind::SortedSet,
            HASH | HASH_ZIPMAP | HASH_ZIPLIST | HASH_LISTPACK | HASH_ABSOLUTE_TTL => Kind::Hash,
            HASH_LISTPACK_TTL_1 | HASH_LISTPACK_TTL_2 | HASH_RELATIVE_TTL if is_redis => Kind::Hash,
            STREAM_1 | STREAM_2 | STREAM_3 => Kind::Stream,
            STREAM_4 | STREAM_5 if is_redis => Kind::Stream,
            _ => return Err(self.error(Cause::UnknownType { code, version: self.version })),
        })
    }

    pub fn value<E: From<Error>>(&mut self, code: u8, visit: Visit<E>) -> Result<(), E> {
        let earliest_ms = match code {
            HASH_RELATIVE_TTL | HASH_LISTPACK_TTL_2 => self.time_ms()?.unwrap_or(0),
            _ => 0,
        };
        let packing = match code {
            HASH_ZIPMAP => Packing::Zipmap,
            SET_INTSET => Packing::Intset,
            LIST_ZIPLIST | ZSET_ZIPLIST | HASH_ZIPLIST => Packing::Ziplist,
            SET_LISTPACK | ZSET_LISTPACK | HASH_LISTPACK => Packing::Listpack,
            HASH_LISTPACK_TTL_1 | HASH_LISTPACK_TTL_2 => Packing::Listpack,
            STRING => return visit(Element::Bytes(&self.string()?)),
            _ if self.kind(code)? == Kind::Stream => return self.stream(code, visit),
            _ => return (0..self.length()?).try_for_each(|_| self.part(code, earliest_ms, visit)),
        };
        self.packed(code, packing, visit)
    }

    /// Reads one element, or one node of a quicklist.
    fn part<E: From<Error>>(&mut self, code: u8, base_ms: u64, visit: Visit<E>) -> Result<(), E> {
        match code {
            LIST | SET => visit(Element::Bytes(&self.string()?)),
            QUICKLIST_1 => self.packed(code, Packing::Ziplist, visit),
            QUICKLIST_2 => match self.length()? {
                NODE_PLAIN => visit(Element::Bytes(&self.string()?)),
                NODE_PACKED => self.packed(code, Packing::Listpack, visit),
                _ => Err(self.error(Cause::Malformed("quicklist")).into()),
            },
            ZSET | ZSET_TEXT => {
                visit(Element::Scored { member: &self.string()?, score: self.score(code)? })
            }
            HASH_ABSOLUTE_TTL if self.version >= VALKEY_VERSION => {
                let (name, value) = (&self.string()?, &self.string()?);
                visit(Element::Field { name, value, expiry_ms: self.time_ms()? })
            }
            _ => {
                let expiry_ms = match if code == HASH { 0 } else { self.length()? } {
                    0 => None,
                    time_ms if code == HASH_ABSOLUTE_TTL => Some(time_ms),
                    time_ms => Some(base_ms.saturating_add(time_ms - 1)),
                };
                visit(Element::Field { name: &self.string()?, value: &self.string()?, expiry_ms })
            }
        }
    }

    fn score(&mut self, code: u8) -> Result<f64, Error> {
        let score = match code {
            ZSET => Some(f64::from_le_bytes(self.array()?)),
            _ => match self.byte()? {
                253 => None,
                254 => Some(f64::INFINITY),
                255 => Some(f64::NEG_INFINITY),
                length => parse(&self.bytes(length.into())?),
            },
        };
        self.require(score.filter(|score| !score.is_nan()), "score")
    }

    fn packed<E: From<Error>>(
        &mut self,
        code: u8,
        packing: Packing,
        visit: Visit<E>,
    ) -> Result<(), E> {
        let (bytes, kind, what) = (self.string()?, self.kind(code)?, packing.name());
        let mut items = self.require(Packed::new(packing, &bytes), what)?;
        while !items.is_done() {
            let first = &self.require(items.item(), what)?;
            match kind {
                Kind::SortedSet => {
                    let score = items.number().filter(|score: &f64| !score.is_nan());
                    visit(Element::Scored { member: first, score: self.require(score, "score")? })?;
                }
                Kind::Hash => {
                    let value = &self.require(items.item(), what)?;
                    let has_ttl = matches!(code, HASH_LISTPACK_TTL_1 | HASH_LISTPACK_TTL_2);
                    let time_ms = if has_ttl { self.require(items.number(), what)? } else { 0 };
                    let expiry_ms = (time_ms != 0).then_some(time_ms);
                    visit(Element::Field { name: first, value, expiry_ms })?;
                }
                _ => visit(Element::Bytes(first))?,
            }
        }
        Ok(())
    }
}
