//! A file that an import can read several times, with or without gzip.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use flate2::bufread::MultiGzDecoder;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const BUFFER_BYTES: usize = 64 << 10;
/// The length of the mark that ends a diskless transfer. `redis-cli --rdb -` leaves it in the file.
const MARK_DIGITS: usize = 40;

/// An open file. It stays open, so a server that replaces the file does not affect the import.
pub struct Input {
    file: File,
    /// For messages. For a temporary file, its directory.
    pub path: PathBuf,
}

/// One pass over an [`Input`], without its compression.
pub struct Content<'a> {
    pub reader: Box<dyn BufRead + 'a>,
    /// `None` if the file is compressed.
    pub size_bytes: Option<u64>,
}

impl Input {
    pub fn open(path: &Path) -> Result<Self> {
        let name = path.display();
        let metadata = path.metadata().with_context(|| format!("cannot open {name}"))?;
        ensure!(metadata.is_file(), "{name} is not a regular file, and kvctl must read it twice");
        let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// Keeps what `write` produces in a file without a name.
    pub fn temporary(write: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<Self> {
        let path = std::env::temp_dir();
        let fill = || -> Result<File> {
            let mut out = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(&path)?);
            write(&mut out)?;
            Ok(out.into_inner().map_err(io::Error::from)?)
        };
        match fill() {
            Ok(file) => Ok(Self { file, path }),
            // `write` wraps the I/O errors of its own source in other types.
            Err(error) if error.is::<io::Error>() => {
                Err(error.context(format!("cannot write to {}; set TMPDIR", path.display())))
            }
            Err(error) => Err(error),
        }
    }

    /// Starts a pass at the first byte. All passes share the file's position, so an earlier one
    /// must not continue.
    pub fn read(&self) -> io::Result<Content<'_>> {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, &self.file);
        file.rewind()?;
        if file.fill_buf()?.starts_with(&GZIP_MAGIC) {
            let reader = BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(file));
            return Ok(Content { reader: Box::new(reader), size_bytes: None });
        }
        Ok(Content { reader: Box::new(file), size_bytes: Some(self.file.metadata()?.len()) })
    }
}

impl Content<'_> {
    pub fn is_at_end(&mut self) -> io::Result<bool> {
        Ok(self.reader.fill_buf()?.is_empty())
    }

    /// Returns whether a command or an annotation of an append-only file comes next.
    pub fn is_at_command(&mut self) -> io::Result<bool> {
        Ok(matches!(self.reader.fill_buf()?, [b'*' | b'#', ..]))
    }

    /// Reads what follows RDB data, and fails if that could be data too.
    pub fn expect_end(&mut self) -> Result<()> {
        let mut rest = Vec::new();
        self.reader.by_ref().take(MARK_DIGITS as u64 + 1).read_to_end(&mut rest)?;
        let is_mark = rest.len() == MARK_DIGITS && rest.iter().all(u8::is_ascii_hexdigit);
        ensure!(
            rest.is_empty() || is_mark,
            "unknown bytes follow the RDB data; copy or save it again, to a new file"
        );
        Ok(())
    }
}
