//! Writes the records of a file around the values of `encoder.rs`.

use std::io::{self, Write};

use crate::code::*;
use crate::encoder::{put_length, put_string};
use crate::{CRC, Digest, Element, Encoder, Key, Kind};

/// [`Writer::write_collection`] collects this much for one write.
const PIECE_BYTES: usize = 64 << 10;

/// The oldest server that loads a file. The vendors encode the expiry of hash fields differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For Redis from 7.0 on and every Valkey. Fields cannot expire.
    Redis70,
    /// For Redis from 7.4 on.
    Redis74,
    /// For Valkey from 9 on.
    Valkey9,
}

impl Format {
    /// Appends the version and the checksum that end a payload. For `squall-script`.
    #[doc(hidden)]
    pub fn finish_payload(self, body: &mut Vec<u8>) {
        finish_payload(body, self.version());
    }

    /// Returns the RDB version.
    pub fn version(self) -> u16 {
        match self {
            Self::Redis70 => 10,
            Self::Redis74 => 12,
            Self::Valkey9 => VALKEY_VERSION,
        }
    }
}

pub(crate) fn finish_payload(body: &mut Vec<u8>, version: u16) {
    body.extend(version.to_le_bytes());
    body.extend(CRC.checksum(body).to_le_bytes());
}

/// Writes an RDB file. See the [example](crate).
///
/// # Errors
/// Methods return the errors of the destination.
///
/// # Blocking
/// Methods block as the destination does. Each record or piece is one write.
pub struct Writer<W> {
    out: W,
    digest: Digest,
    format: Format,
    version: u16,
    database: Option<u64>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    pub fn new(out: W, format: Format) -> io::Result<Self> {
        Self::start(out, format, format.version())
    }

    /// Writes the header of Redis 8.8, whose files have arrays and all of [`Format::Redis74`].
    pub fn with_arrays(out: W) -> io::Result<Self> {
        Self::start(out, Format::Redis74, ARRAYS_VERSION)
    }

    fn start(out: W, format: Format, version: u16) -> io::Result<Self> {
        let mut writer = Self { out, digest: CRC.digest(), format, version, database: None };
        let vendor = if format == Format::Valkey9 { "VALKEY" } else { "REDIS0" };
        writer.write(format!("{vendor}{version:03}").as_bytes())?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.out.write_all(bytes)
    }

    /// Returns the destination, for example to take what a buffer has received.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    /// Writes the source of a library of functions.
    pub fn write_function(&mut self, source: &[u8]) -> io::Result<()> {
        let mut record = vec![FUNCTION];
        put_string(&mut record, source);
        self.write(&record)
    }

    /// Writes a key, whose expiry is a Unix time.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if a field expires in [`Format::Redis70`], and for an array
    /// without [`Writer::with_arrays`].
    pub fn write_key(
        &mut self,
        database: u64,
        name: &[u8],
        expiry_ms: Option<u64>,
        mut value: Encoder,
    ) -> io::Result<()> {
        if value.is_array() && self.version != ARRAYS_VERSION {
            let text = "only the format of Redis 8.8 has arrays";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        if self.format == Format::Redis70 && value.earliest_expiry_ms().is_some() {
            let text = "fields cannot expire in the format of Redis 7.0";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let (mut record, code_at) = self.begin_record(database, name, expiry_ms);
        record[code_at] = value.move_to(&mut record, self.format);
        self.write(&record)
    }

    /// Writes a list, set, sorted set or hash in pieces, so that it need not fit in memory. No
    /// field may expire. `written` receives the destination after each piece.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] for another value, or if `elements` does not have `len`.
    pub fn write_collection<'a>(
        &mut self,
        key: &Key,
        len: u64,
        elements: impl Iterator<Item = Element<'a>>,
        mut written: impl FnMut(&mut W) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut record, code_at) = self.begin_record(key.database, &key.name, key.expiry_ms);
        record[code_at] = match key.kind {
            Kind::List => LIST,
            Kind::Set => SET,
            Kind::SortedSet => ZSET,
            Kind::Hash => HASH,
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        put_length(&mut record, len);
        let mut count = 0;
        for element in elements {
            put_plain(&mut record, element).ok_or(io::ErrorKind::InvalidInput)?;
            count += 1;
            if record.len() >= PIECE_BYTES {
                self.write(&record)?;
                record.clear();
                written(&mut self.out)?;
            }
        }
        if count == len { self.write(&record) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Returns what precedes a value, and the place for the number of its encoding.
    fn begin_record(
        &mut self,
        database: u64,
        name: &[u8],
        expiry_ms: Option<u64>,
    ) -> (Vec<u8>, usize) {
        let mut record = Vec::new();
        if self.database.replace(database) != Some(database) {
            record.push(SELECT);
            put_length(&mut record, database);
        }
        if let Some(expiry_ms) = expiry_ms {
            record.push(EXPIRY_MS);
            record.extend(i64::try_from(expiry_ms).unwrap_or(i64::MAX).to_le_bytes());
        }
        let code_at = record.len();
        record.push(0);
        put_string(&mut record, name);
        (record, code_at)
    }

    /// Writes the checksum, flushes, and returns the destination.
    pub fn finish(mut self) -> io::Result<W> {
        self.write(&[END])?;
        self.out.write_all(&self.digest.finalize().to_le_bytes())?;
        self.out.flush().map(|()| self.out)
    }
}

/// Appends an element that does not depend on the others; `None` for any other.
fn put_plain(out: &mut Vec<u8>, element: Element) -> Option<()> {
    match element {
        Element::Bytes(bytes) => put_string(out, bytes),
        Element::Scored { member, score } => {
            put_string(out, member);
            out.extend(score.to_le_bytes());
        }
        Element::Field { name, value, expiry_ms: None } => {
            put_string(out, name);
            put_string(out, value);
        }
        _ => return None,
    }
    Some(())
}
