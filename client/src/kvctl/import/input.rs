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

/// It stays open, so a server that replaces the file does not affect the import.
pub struct Input {
    file: File,
    pub path: PathBuf,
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
        let file = fill().map_err(|error| match error.is::<io::Error>() {
            true => error.context(format!("cannot write to {}; set TMPDIR", path.display())),
            false => error,
        })?;
        Ok(Self { file, path })
    }

    /// Returns the content from its start, and its size unless it is compressed.
    pub fn read(&self) -> io::Result<(Box<dyn BufRead + '_>, Option<u64>)> {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, &self.file);
        file.rewind()?;
        Ok(if file.fill_buf()?.starts_with(&GZIP_MAGIC) {
            (Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(file))), None)
        } else {
            (Box::new(file), Some(self.file.metadata()?.len()))
        })
    }
}

/// Returns whether a command or an annotation of an append-only file comes next.
pub fn is_at_command(content: &mut dyn BufRead) -> io::Result<bool> {
    Ok(matches!(content.fill_buf()?, [b'*' | b'#', ..]))
}

/// Reads what follows RDB data, and fails if that could be data too.
pub fn expect_end(content: &mut dyn BufRead) -> Result<()> {
    let mut rest = Vec::new();
    content.take(MARK_DIGITS as u64 + 1).read_to_end(&mut rest)?;
    ensure!(
        rest.is_empty() || (rest.len() == MARK_DIGITS && rest.iter().all(u8::is_ascii_hexdigit)),
        "unknown bytes follow the RDB data; copy or save it again"
    );
    Ok(())
}
