//! Reads what surrounds values: the records of a file, and the footer of a payload.

use std::io::Read;

use crate::code::*;
use crate::input::Input;
use crate::module::ModuleId;
use crate::packed::parse;
use crate::{
    ArrayKey, ArrayPart, CRC, Cause, Element, Error, Kind, ModuleKey, ModuleValue, Producers,
};

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;

/// A key of a file. [`Reader::read_value`] reads its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names suffice")]
pub struct Key {
    pub database: u64,
    pub name: Vec<u8>,
    pub kind: Kind,
    /// A Unix time, which may be in the past.
    pub expiry_ms: Option<u64>,
}

/// A record of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names suffice")]
pub enum Item {
    Key(Key),
    /// The source of a library, for `FUNCTION LOAD`.
    Function(Vec<u8>),
    /// The source of a script, which Redis 4 to 6 send to replicas.
    Script(Vec<u8>),
    /// A fact about the server, such as `redis-ver`.
    Aux {
        name: Vec<u8>,
        value: Vec<u8>,
    },
    /// Data of a module that was skipped: a key, or the module's global state.
    Skipped {
        module: String,
        key: Option<Vec<u8>>,
    },
}

/// What [`Reader::next_record`] returns: an [`Item`], or a record that later versions have added.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names suffice")]
#[non_exhaustive]
pub enum Record {
    Item(Item),
    Array(ArrayKey),
    /// Only after [`Reader::with_module_values`].
    #[doc(hidden)]
    Module(ModuleKey),
}

/// Reads an RDB file, and no byte after it. See the [example](crate).
///
/// It holds one string or packed node at a time, and the pending entries of one consumer group.
///
/// # Errors
/// Methods return an [`Error`] for unreadable, damaged or unsupported input. The checksum is at the
/// end, so items are unverified until [`Reader::next_item`] returns `None`.
///
/// # Blocking
/// Methods block as the source does. Reads are small: use a buffered source.
pub struct Reader<R> {
    input: Input<R>,
    database: u64,
    /// The encoding of the value that comes next.
    unread: Option<u8>,
    /// The value of the latest [`Record::Module`].
    module_value: Option<ModuleValue>,
    reads_module_values: bool,
    skips_module_keys: bool,
    has_ended: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header. A later version is readable as far as it has only known records.
    pub fn new(source: R) -> Result<Self, Error> {
        let mut input = Input::new(source, 0, u32::MAX.into());
        let header = input.array::<9>()?;
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        input.version = digits.and_then(parse).ok_or(Error { offset: 0, cause: Cause::NotRdb })?;
        Ok(Self {
            input,
            database: 0,
            unread: None,
            module_value: None,
            reads_module_values: false,
            skips_module_keys: false,
            has_ended: false,
        })
    }

    /// Sets whether a key of a module is an [`Item::Skipped`] instead of an error.
    pub fn skip_module_keys(self, skips_module_keys: bool) -> Self {
        Self { skips_module_keys, ..self }
    }

    /// Makes [`Reader::next_record`] return the keys of JSON documents and of Bloom filters.
    #[doc(hidden)]
    #[must_use]
    pub fn with_module_values(self) -> Self {
        Self { reads_module_values: true, ..self }
    }

    /// Returns the RDB version in the header.
    pub fn version(&self) -> u16 {
        self.input.version
    }

    /// Returns how many bytes it has read.
    pub fn offset(&self) -> u64 {
        self.input.offset
    }

    /// Returns the next item, after it has skipped an unread value. An array is an error.
    pub fn next_item(&mut self) -> Result<Option<Item>, Error> {
        match self.next_record()? {
            None => Ok(None),
            Some(Record::Item(item)) => Ok(Some(item)),
            Some(record) => {
                let code = if matches!(record, Record::Array(_)) { ARRAY } else { MODULE };
                Err(self.input.error(Cause::UnknownType { code, version: self.input.version }))
            }
        }
    }

    /// As [`Reader::next_item`], but also returns arrays.
    pub fn next_record(&mut self) -> Result<Option<Record>, Error> {
        self.read_array(|_| Ok::<_, Error>(()))?;
        self.read_value(|_| Ok::<_, Error>(()))?;
        (self.input.producers, self.module_value) = (None, None);
        let item = |item| Ok(Some(Record::Item(item)));
        let mut expiry_ms = None;
        while !self.has_ended {
            let input = &mut self.input;
            match input.byte()? {
                END => self.end()?,
                SELECT => self.database = input.length()?,
                EXPIRY_MS => expiry_ms = Some(input.time_ms()?.unwrap_or(0)),
                EXPIRY_SECONDS => {
                    expiry_ms = Some(1000 * u64::from(u32::from_le_bytes(input.array()?)));
                }
                FREQUENCY => _ = input.byte()?,
                IDLE => input.skip_lengths(1)?,
                RESIZE => input.skip_lengths(2)?,
                SLOT_INFO => input.skip_lengths(3)?,
                FUNCTION => return item(Item::Function(input.string()?)),
                AUX => {
                    return item(match (input.string()?, input.string()?) {
                        (name, source) if name == b"lua" => Item::Script(source),
                        (name, value) => Item::Aux { name, value },
                    });
                }
                code @ (MODULE | MODULE_UNTAGGED | MODULE_AUX) => {
                    return self.module(code, expiry_ms).map(Some);
                }
                ARRAY if input.version < VALKEY_VERSION => {
                    let key =
                        ArrayKey { database: self.database, name: input.string()?, expiry_ms };
                    self.unread = Some(ARRAY);
                    return Ok(Some(Record::Array(key)));
                }
                code => {
                    let (kind, name, database) =
                        (input.kind(code)?, input.string()?, self.database);
                    self.unread = Some(code);
                    return item(Item::Key(Key { database, name, kind, expiry_ms }));
                }
            }
        }
        Ok(None)
    }

    /// Passes each element of the latest key to `visit`, and stops at its first error.
    pub fn read_value<E: From<Error>>(
        &mut self,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.unread.take().map_or(Ok(()), |code| self.input.value(code, &mut visit))
    }

    /// Passes each part of the latest key to `visit` if it is an array. Stops at its first error.
    pub fn read_array<E: From<Error>>(
        &mut self,
        mut visit: impl FnMut(ArrayPart<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let unread = self.unread.take_if(|code| *code == ARRAY);
        unread.map_or(Ok(()), |_| self.input.sparse_array(&mut visit))
    }

    /// Returns the producers of the stream whose value it has just read, if that has used any.
    pub fn take_producers(&mut self) -> Option<Producers> {
        self.input.producers.take()
    }

    /// Returns the value of the latest key, if that is a [`Record::Module`].
    #[doc(hidden)]
    pub fn take_module_value(&mut self) -> Option<ModuleValue> {
        self.module_value.take()
    }

    fn end(&mut self) -> Result<(), Error> {
        // A server with `rdbchecksum no` writes 0.
        let valid = [self.input.digest.clone().finalize(), 0];
        if self.input.version >= FIRST_VERSION_WITH_CHECKSUM
            && !valid.contains(&u64::from_le_bytes(self.input.array()?))
        {
            return Err(self.input.error(Cause::Checksum));
        }
        self.has_ended = true;
        Ok(())
    }

    /// Reads or skips a module's data.
    fn module(&mut self, code: u8, expiry_ms: Option<u64>) -> Result<Record, Error> {
        let input = &mut self.input;
        let mut key = (code != MODULE_AUX).then(|| input.string()).transpose()?;
        let id = ModuleId(input.length()?);
        let is_read = code == MODULE && self.reads_module_values && id.is_known();
        if let Some(name) = key.take_if(|_| is_read) {
            self.module_value = Some(input.module_value(id)?);
            return Ok(Record::Module(ModuleKey { database: self.database, name, expiry_ms }));
        }
        let module = id.name();
        if let Some(key) = key.take_if(|_| code == MODULE_UNTAGGED || !self.skips_module_keys) {
            return Err(input.error(Cause::Module { key, module }));
        }
        input.skip_module_value().map(|()| Record::Item(Item::Skipped { module, key }))
    }
}

/// A reply of `DUMP` or `FUNCTION DUMP` with a valid footer. See [`Encoder`](crate::Encoder) for an
/// example.
///
/// # Errors
/// Methods return an [`Error`] for damaged or unsupported input.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    body: &'a [u8],
    version: u16,
    string_bytes_max: u64,
}

impl<'a> Payload<'a> {
    /// Checks version and checksum. No string or packed node may expand beyond `string_bytes_max`.
    pub fn new(bytes: &'a [u8], string_bytes_max: u64) -> Result<Self, Error> {
        let error = |cause| Error { offset: bytes.len() as u64, cause };
        let (summed, checksum) = bytes.split_last_chunk().ok_or(error(Cause::Truncated))?;
        let (body, version) = summed.split_last_chunk().ok_or(error(Cause::Truncated))?;
        if CRC.checksum(summed) != u64::from_le_bytes(*checksum) {
            return Err(error(Cause::Checksum));
        }
        match u16::from_le_bytes(*version) {
            version @ (..=REDIS_VERSION_MAX | VALKEY_VERSION) => {
                Ok(Self { body, version, string_bytes_max })
            }
            version => Err(error(Cause::Version(version))),
        }
    }

    fn input(&self) -> Input<&'a [u8]> {
        Input::new(self.body, self.version, self.string_bytes_max)
    }

    /// Returns the RDB version of the server that wrote it.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Returns whether the value is an array, which has no [`Kind`].
    pub fn is_array(&self) -> bool {
        self.body.first() == Some(&ARRAY) && self.version < VALKEY_VERSION
    }

    /// Passes each part of an array to `visit`, and stops at its first error.
    pub fn read_array<E: From<Error>>(
        &self,
        mut visit: impl FnMut(ArrayPart<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut input = self.input();
        input.ensure(self.is_array(), "array")?;
        input.byte()?;
        input.sparse_array(&mut visit)?;
        Ok(input.ensure(input.offset == self.body.len() as u64, "end of the payload")?)
    }

    /// Returns the name of the value's type, if that belongs to a module.
    #[doc(hidden)]
    pub fn module(&self) -> Option<String> {
        self.module_input().map(|(id, _)| id.name())
    }

    /// Whether the value is a JSON document or a Bloom filter, which have no [`Kind`].
    #[doc(hidden)]
    pub fn has_module_value(&self) -> bool {
        self.module_input().is_some_and(|(id, _)| id.is_known())
    }

    /// Reads such a value.
    #[doc(hidden)]
    pub fn read_module_value(&self) -> Result<ModuleValue, Error> {
        let known = self.module_input().filter(|(id, _)| id.is_known());
        let (id, mut input) = self.input().require(known, "module data")?;
        let value = input.module_value(id)?;
        input.ensure(input.offset == self.body.len() as u64, "end of the payload").map(|()| value)
    }

    /// Returns the id of a module's value, and the input after it.
    fn module_input(&self) -> Option<(ModuleId, Input<&'a [u8]>)> {
        let mut input = self.input();
        input.byte().ok().filter(|code| *code == MODULE)?;
        Some((ModuleId(input.length().ok()?), input))
    }

    /// Returns the type of the value.
    pub fn kind(&self) -> Result<Kind, Error> {
        let mut input = self.input();
        input.byte().and_then(|code| input.kind(code))
    }

    /// Passes each element to `visit`, and stops at its first error.
    pub fn read_value<E: From<Error>>(
        &self,
        visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read_value_and_producers(visit).map(drop)
    }

    /// As [`Payload::read_value`], and returns the producers of a stream that has used any.
    pub fn read_value_and_producers<E: From<Error>>(
        &self,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<Option<Producers>, E> {
        let mut input = self.input();
        let code = input.byte()?;
        input.value(code, &mut visit)?;
        input.ensure(input.offset == self.body.len() as u64, "end of the payload")?;
        Ok(input.producers)
    }

    /// Returns the sources of the libraries in a reply of `FUNCTION DUMP`. The limit on a string
    /// applies to all of them together.
    pub fn functions(&self) -> Result<Vec<Vec<u8>>, Error> {
        let (mut input, mut sources) = (self.input(), Vec::new());
        while input.offset < self.body.len() as u64 {
            if input.byte()? != FUNCTION {
                return Err(input.error(Cause::NotFunction));
            }
            let is_integer = matches!(self.body.get(input.offset as usize), Some(0xc0..=0xc2));
            input.ensure(!is_integer, "library")?;
            let source = input.string()?;
            input.string_bytes_max -= source.len() as u64;
            sources.push(source);
        }
        Ok(sources)
    }
}
