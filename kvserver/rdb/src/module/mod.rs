//! The values of Redis's modules: JSON documents and Bloom filters. The others can be skipped.
//!
//! Such a value begins with an id, which has the name and the version of its type. Then a tag
//! precedes each integer, float and string, and the tag 0 ends it.
//!
//! The items here are public only for Squall's server and `kvctl`.

mod cbor;
mod filter;

use std::io::Read;

pub use self::filter::{Filter, FilterHeader, LayerHeader};
use crate::encoder::{put_length, put_string};
use crate::input::Input;
use crate::{Cause, Error};

// The tags.
const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// Redis and Valkey have the same type for documents. Both read version 3, which is the text.
const DOCUMENT: ModuleId = ModuleId::new(b"ReJSON-RL", 3);
const FILTER: ModuleId = ModuleId::new(b"MBbloom--", 4);

/// A value of a module that this crate knows.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub enum ModuleValue {
    /// The text of a JSON document, which nothing has checked.
    Document(Vec<u8>),
    Filter(Filter),
}

/// A key of a file, with such a value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct ModuleKey {
    pub database: u64,
    pub name: Vec<u8>,
    /// A Unix time, which may be in the past.
    pub expiry_ms: Option<u64>,
}

/// Nine characters of URL-safe Base64, then 10 bits of version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ModuleId(pub u64);

impl ModuleId {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    const VERSION_BITS: u32 = 10;

    const fn new(name: &[u8; 9], version: u64) -> Self {
        let (mut id, mut at) = (0, 0);
        while at < name.len() {
            let mut digit = 0;
            while Self::LETTERS[digit] != name[at] {
                digit += 1;
            }
            (id, at) = (id << 6 | digit as u64, at + 1);
        }
        Self(id << Self::VERSION_BITS | version)
    }

    pub fn name(self) -> String {
        (0..9).map(|at| Self::LETTERS[(self.0 >> (58 - 6 * at)) as usize & 63] as char).collect()
    }

    fn version(self) -> u64 {
        self.0 % (1 << Self::VERSION_BITS)
    }

    fn has_type_of(self, other: Self) -> bool {
        self.0 >> Self::VERSION_BITS == other.0 >> Self::VERSION_BITS
    }

    /// Whether [`Input::module_value`] reads its values.
    pub fn is_known(self) -> bool {
        (self.has_type_of(DOCUMENT) && (2..=4).contains(&self.version()))
            || (self.has_type_of(FILTER) && (1..=4).contains(&self.version()))
    }
}

impl ModuleValue {
    /// Appends the id and what follows it.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Document(text) => {
                put_length(out, DOCUMENT.0);
                put_tagged_string(out, text);
            }
            Self::Filter(filter) => {
                put_length(out, FILTER.0);
                filter.encode(out);
            }
        }
        put_length(out, END);
    }
}

fn put_tagged_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, STRING);
    put_string(out, bytes);
}

fn put_tagged_unsigned(out: &mut Vec<u8>, number: u64) {
    put_length(out, UNSIGNED);
    put_length(out, number);
}

fn put_tagged_double(out: &mut Vec<u8>, number: f64) {
    put_length(out, DOUBLE);
    out.extend(number.to_le_bytes());
}

impl<R: Read> Input<R> {
    /// Reads what follows an id that [is known](ModuleId::is_known).
    pub fn module_value(&mut self, id: ModuleId) -> Result<ModuleValue, Error> {
        if id.has_type_of(FILTER) {
            let filter = self.filter(id.version())?;
            return self.tag(END).map(|()| ModuleValue::Filter(filter));
        }
        let mut text = self.tagged_string()?;
        if id.version() == 4 {
            let converted = cbor::to_text(&text, self.string_bytes_max);
            text = self.require(converted, "JSON document")?;
        }
        // In version 2 the name of an index follows, which no later release uses.
        self.skip_module_value().map(|()| ModuleValue::Document(text))
    }

    pub fn skip_module_value(&mut self) -> Result<(), Error> {
        loop {
            match self.length()? {
                END => return Ok(()),
                SIGNED | UNSIGNED => self.skip_lengths(1)?,
                FLOAT => _ = self.array::<4>()?,
                DOUBLE => _ = self.array::<8>()?,
                STRING => _ = self.string()?,
                _ => return Err(self.error(Cause::Malformed("module data"))),
            }
        }
    }

    fn tag(&mut self, expected: u64) -> Result<(), Error> {
        let tag = self.length()?;
        self.ensure(tag == expected, "module data")
    }

    fn tagged_string(&mut self) -> Result<Vec<u8>, Error> {
        self.tag(STRING).and_then(|()| self.string())
    }

    fn tagged_unsigned<T: TryFrom<u64>>(&mut self) -> Result<T, Error> {
        let number = self.tag(UNSIGNED).and_then(|()| self.length())?;
        self.require(number.try_into().ok(), "module data")
    }

    fn tagged_double(&mut self) -> Result<f64, Error> {
        self.tag(DOUBLE).and_then(|()| self.array()).map(f64::from_le_bytes)
    }
}
