//! Encrypts a stream in authenticated chunks. The parent module specifies the format.

use std::io::{self, BufRead, Read, Write};

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::{digest, hkdf};

use super::{EnvelopeError, Key};

pub(super) const MAGIC: &[u8] = b"SQUALLE";
const VERSION: u8 = 1;
const SALT_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = 52;
const CHUNK_BYTES_MAX: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// The bit in a chunk's length that marks the last chunk.
const LAST: u32 = 1 << 31;

/// The state that both directions share.
struct Cipher {
    key: LessSafeKey,
    name: String,
    chunks: u64,
}

impl Cipher {
    /// Returns the object's cipher and header.
    fn new(key: &Key, salt: &[u8], name: &str) -> (Self, Vec<u8>) {
        const FITS: &str = "HKDF yields up to 8160 bytes";
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&key.0);
        let mut id = [0; 32];
        let expanded = secret.expand(&[b"squall archive 1 key id"], hkdf::HKDF_SHA256);
        expanded.and_then(|bytes| bytes.fill(&mut id)).expect(FITS);
        let key = secret.expand(&[b"squall archive 1 chunks"], &AES_256_GCM).expect(FITS);

        let mut header = [MAGIC, &[VERSION], salt, &id[..8]].concat();
        header.extend(checksum(&header));
        (Self { key: LessSafeKey::new(key.into()), name: name.into(), chunks: 0 }, header)
    }

    fn next_nonce(&mut self, length: u32) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.chunks.to_be_bytes());
        nonce[8..].copy_from_slice(&length.to_be_bytes());
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = digest::digest(&digest::SHA256, bytes);
    std::array::from_fn(|at| hash.as_ref()[at])
}

/// Encrypts the chunks of one object.
pub(super) struct Sealer(Cipher);

impl Sealer {
    /// Writes the header.
    pub(super) fn new(out: &mut impl Write, name: &str, key: &Key) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt)
            .map_err(|error| io::Error::other(format!("cannot get random bytes: {error}")))?;
        let (cipher, header) = Cipher::new(key, &salt, name);
        out.write_all(&header)?;
        Ok(Self(cipher))
    }

    /// Encrypts `data` in place, and writes it.
    pub(super) fn write(&mut self, out: &mut impl Write, data: &mut [u8]) -> io::Result<()> {
        let mut chunks = data.chunks_mut(CHUNK_BYTES_MAX);
        chunks.try_for_each(|chunk| self.write_chunk(out, chunk.len() as u32, chunk))
    }

    pub(super) fn finish(mut self, out: &mut impl Write) -> io::Result<()> {
        self.write_chunk(out, LAST, &mut [])
    }

    fn write_chunk(
        &mut self,
        out: &mut impl Write,
        length: u32,
        data: &mut [u8],
    ) -> io::Result<()> {
        let nonce = self.0.next_nonce(length);
        let tag = self.0.key.seal_in_place_separate_tag(nonce, Aad::from(&self.0.name), data);
        let tag = tag.expect("a chunk is far below the limit of AES-GCM");
        out.write_all(&length.to_be_bytes())?;
        out.write_all(data)?;
        out.write_all(tag.as_ref())
    }
}

/// Decrypts one object. It yields only authenticated bytes.
pub(super) struct Opener<R> {
    input: R,
    cipher: Cipher,
    chunk: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> Opener<R> {
    /// Reads the header.
    pub(super) fn new(mut input: R, name: &str, key: &Key) -> io::Result<Self> {
        let object = name.to_owned();
        let mut header = [0; HEADER_BYTES];
        read_exact(&mut input, &mut header, name)?;
        let (fields, sum) = header.split_at(HEADER_BYTES - CHECKSUM_BYTES);
        if checksum(fields) != sum {
            return Err(EnvelopeError::damaged(name, "its header has a wrong checksum"));
        }
        let version = header[MAGIC.len()];
        if version != VERSION {
            return Err(EnvelopeError::NewerFormat { object, version }.into());
        }
        let (cipher, expected) = Cipher::new(key, &header[MAGIC.len() + 1..][..SALT_BYTES], name);
        if expected != header {
            return Err(EnvelopeError::WrongKey { object }.into());
        }
        Ok(Self { input, cipher, chunk: io::Cursor::default(), has_ended: false })
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        let mut length = [0; 4];
        read_exact(&mut self.input, &mut length, &self.cipher.name)?;
        let length = u32::from_be_bytes(length);
        let nonce = self.cipher.next_nonce(length);
        let Cipher { key, name, .. } = &self.cipher;
        let bytes = (length & !LAST) as usize;
        if bytes > CHUNK_BYTES_MAX {
            return Err(EnvelopeError::damaged(name, "a chunk has a wrong length"));
        }
        let mut chunk = std::mem::take(&mut self.chunk).into_inner();
        chunk.resize(bytes + TAG_BYTES, 0);
        read_exact(&mut self.input, &mut chunk, name)?;
        if key.open_in_place(nonce, Aad::from(name), &mut chunk).is_err() {
            return Err(EnvelopeError::damaged(name, "it was changed or renamed after encryption"));
        }
        if length & LAST != 0 {
            super::expect_end(&mut self.input, name)?;
            self.has_ended = true;
        }
        chunk.truncate(bytes);
        self.chunk = io::Cursor::new(chunk);
        Ok(())
    }
}

impl<R: Read> Read for Opener<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.fill_buf()?.is_empty() && !self.has_ended {
            self.read_chunk()?;
        }
        self.chunk.read(buffer)
    }
}

fn read_exact(input: &mut impl Read, buffer: &mut [u8], name: &str) -> io::Result<()> {
    input.read_exact(buffer).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => EnvelopeError::Cut { object: name.into() }.into(),
        _ => error,
    })
}
