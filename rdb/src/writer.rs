//! Writes the records of a file around the values of `encoder.rs`.

use std::io::{self, Write};

use crate::code::*;
use crate::encoder::{put_length, put_string};
use crate::{CRC, Digest, Encoder};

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
        body.extend(self.version().to_le_bytes());
        body.extend(CRC.checksum(body).to_le_bytes());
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

/// Writes an RDB file. See the [example](crate).
///
/// # Errors
/// Methods return the errors of the destination.
///
/// # Blocking
/// Methods block as the destination does. Each record is one write.
pub struct Writer<W> {
    out: W,
    digest: Digest,
    format: Format,
    database: Option<u64>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    pub fn new(out: W, format: Format) -> io::Result<Self> {
        let mut writer = Self { out, digest: CRC.digest(), format, database: None };
        let vendor = if format == Format::Valkey9 { "VALKEY" } else { "REDIS0" };
        writer.write(format!("{vendor}{:03}", format.version()).as_bytes())?;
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
    /// [`io::ErrorKind::InvalidInput`] if a field expires in [`Format::Redis70`].
    pub fn write_key(
        &mut self,
        database: u64,
        name: &[u8],
        expiry_ms: Option<u64>,
        mut value: Encoder,
    ) -> io::Result<()> {
        if self.format == Format::Redis70 && value.earliest_expiry_ms().is_some() {
            let text = "fields cannot expire in the format of Redis 7.0";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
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
        record[code_at] = value.move_to(&mut record, self.format);
        self.write(&record)
    }

    /// Writes the checksum, flushes, and returns the destination.
    pub fn finish(mut self) -> io::Result<W> {
        self.write(&[END])?;
        self.out.write_all(&self.digest.finalize().to_le_bytes())?;
        self.out.flush().map(|()| self.out)
    }
}
