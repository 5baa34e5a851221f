//! Compresses an object, optionally encrypts it, and proves on reading that it is whole.
//!
//! Memory is constant, whatever the object's size.
//!
//! # Format
//!
//! Every later release must read this. Without a key, an object is one gzip member (RFC 1952).
//! With a key, that member is cut into chunks and sealed with the STREAM construction (Hoang,
//! Reyhanitabar, Rogaway and Vizár, 2015), as in age and Tink. Numbers are big-endian.
//!
//! | bytes | header |
//! |---|---|
//! | 7 | `SQUALLE` |
//! | 1 | the version: 1 |
//! | 32 | a random salt |
//! | 8 | the key id: the start of `derive("squall archive 1 key id")` |
//! | 4 | the start of the SHA-256 of the 48 bytes above; later versions keep it in this place |
//!
//! | bytes | each chunk |
//! |---|---|
//! | 4 | the length `n`, at most 65,536; plus 2³¹ in the last chunk |
//! | `n` | the ciphertext |
//! | 16 | the tag |
//!
//! - `derive(info)` is 32 bytes of HKDF-SHA256 of the operator's key, with the salt and `info`.
//! - The cipher is AES-256-GCM with the key `derive("squall archive 1 chunks")`.
//! - The nonce is the chunk's number from 0 in 8 bytes, then the 4 bytes of its length.
//! - The associated data is the object's name, so one object cannot stand in for another.
//! - Nothing follows the last chunk, which may be empty.

mod gzip;
mod key;
mod seal;

use std::io::{self, BufReader, Read, Write};

use flate2::bufread::GzDecoder;

pub use key::{Key, KeyError};
use seal::{Opener, Sealer};

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const BUFFER_BYTES: usize = 64 << 10;

/// Why an object cannot be read. It arrives inside an [`io::Error`], where `downcast` finds it.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum EnvelopeError {
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("{object} is truncated: its end is missing")]
    Cut { object: String },
    #[error("{object} is encrypted with another key")]
    WrongKey { object: String },
    #[error("{object} is encrypted, and no key was given")]
    NeedsKey { object: String },
    #[error("{object} is not encrypted, although a key was given")]
    NotEncrypted { object: String },
    #[error("{object} has version {version} of the encryption, which needs a newer release")]
    NewerFormat { object: String, version: u8 },
}

impl EnvelopeError {
    fn damaged(name: &str, reason: impl ToString) -> io::Error {
        Self::Damaged { object: name.into(), reason: reason.to_string() }.into()
    }
}

impl From<EnvelopeError> for io::Error {
    fn from(error: EnvelopeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Writes one object. Without [`finish`](Self::finish) the object is cut.
pub struct Writer<W> {
    out: W,
    gzip: gzip::Encoder,
    sealer: Option<Sealer>,
    has_failed: bool,
}

impl<W: Write> Writer<W> {
    /// Starts the object called `name`. With a key, it can be read only under that name.
    ///
    /// # Errors The errors of `out`, or the system has no random numbers.
    pub fn new(mut out: W, name: &str, key: Option<&Key>) -> io::Result<Self> {
        let sealer = key.map(|key| Sealer::new(&mut out, name, key)).transpose()?;
        Ok(Self { out, gzip: gzip::Encoder::new(), sealer, has_failed: false })
    }

    /// Completes the object, and returns `out`.
    ///
    /// # Errors The errors of `out`, also if an earlier write failed.
    pub fn finish(mut self) -> io::Result<W> {
        self.gzip.finish()?;
        self.drain()?;
        if let Some(sealer) = self.sealer {
            sealer.finish(&mut self.out)?;
        }
        self.out.flush()?;
        Ok(self.out)
    }

    fn drain(&mut self) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("an earlier write to the object failed"));
        }
        let data = &mut self.gzip.out;
        let result = match &mut self.sealer {
            Some(sealer) => sealer.write(&mut self.out, data),
            None => self.out.write_all(data),
        };
        data.clear();
        self.has_failed = result.is_err();
        result
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.gzip.out.len() >= BUFFER_BYTES {
            self.drain()?;
        }
        self.gzip.write(data)
    }

    /// Does nothing: only a whole object is readable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads one object. Only the end of the file proves that the bytes before it were right and whole.
///
/// An error is one of the input, unchanged, or holds an [`EnvelopeError`]. After an error, every
/// read fails.
pub struct Reader<R> {
    gzip: GzDecoder<BufReader<Member<R>>>,
    name: String,
    has_failed: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the start of the object called `name`.
    ///
    /// # Errors The errors of `input`, or an [`EnvelopeError`].
    pub fn new(input: R, name: &str, key: Option<&Key>) -> io::Result<Self> {
        let (mut input, object) = (Input(input), name.to_owned());
        let mut start = Vec::new();
        let bytes = (&mut input).take(seal::MAGIC.len() as u64).read_to_end(&mut start);
        if bytes.map_err(unmark)? < seal::MAGIC.len() {
            return Err(EnvelopeError::Cut { object }.into());
        }
        let (is_sealed, is_gzip) = (start == seal::MAGIC, start.starts_with(GZIP_MAGIC));
        let input = io::Cursor::new(start).chain(input);
        let member = match key {
            None if is_gzip => Member::Plain(input),
            Some(key) if is_sealed => {
                Member::Sealed(Box::new(Opener::new(input, name, key).map_err(unmark)?))
            }
            None if is_sealed => return Err(EnvelopeError::NeedsKey { object }.into()),
            Some(_) if is_gzip => return Err(EnvelopeError::NotEncrypted { object }.into()),
            _ => return Err(EnvelopeError::damaged(name, "it is neither gzip nor encrypted")),
        };
        let gzip = GzDecoder::new(BufReader::with_capacity(BUFFER_BYTES, member));
        Ok(Self { gzip, name: object, has_failed: false })
    }

    fn explain(&self, error: io::Error) -> io::Error {
        match error.get_ref() {
            Some(inner) if inner.is::<InputError>() || inner.is::<EnvelopeError>() => unmark(error),
            _ if error.kind() == io::ErrorKind::UnexpectedEof => {
                EnvelopeError::Cut { object: self.name.clone() }.into()
            }
            _ => EnvelopeError::damaged(&self.name, error),
        }
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // After an error, the decoder would report an ordinary end.
        if self.has_failed {
            return Err(io::Error::other(format!("an earlier read of {} failed", self.name)));
        }
        let result = match self.gzip.read(buffer) {
            Ok(0) if !buffer.is_empty() => expect_end(self.gzip.get_mut(), &self.name).map(|()| 0),
            result => result,
        };
        self.has_failed = result.is_err();
        result.map_err(|error| self.explain(error))
    }
}

fn expect_end(input: &mut impl Read, name: &str) -> io::Result<()> {
    match input.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(EnvelopeError::damaged(name, "more bytes follow its end")),
    }
}

/// An input, with the bytes that were read to recognize its format.
type Rewound<R> = io::Chain<io::Cursor<Vec<u8>>, Input<R>>;

/// The gzip member of an object.
enum Member<R> {
    Plain(Rewound<R>),
    Sealed(Box<Opener<Rewound<R>>>),
}

impl<R: Read> Read for Member<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(input) => input.read(buffer),
            Self::Sealed(opener) => opener.read(buffer),
        }
    }
}

/// Marks the errors of the input, so that a broken connection is not reported as damage.
struct Input<R>(R);

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct InputError(io::Error);

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result.map_err(|error| io::Error::other(InputError(error))),
            }
        }
    }
}

fn unmark(error: io::Error) -> io::Error {
    error.downcast().map_or_else(|error| error, |InputError(error)| error)
}
