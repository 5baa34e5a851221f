//! Finds the files of an `appendonlydir`, which Redis 7 and Valkey list in a manifest.

use std::ffi::OsStr;
use std::io::{BufRead, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use super::super::Server;
use super::input::Input;
use super::translate::number;

const MANIFEST_BYTES_MAX: u64 = 16 << 20;

pub struct Manifest {
    pub path: PathBuf,
    /// The base, then the increments.
    parts: Vec<PathBuf>,
    /// What a rewrite has replaced.
    history: Vec<PathBuf>,
}

/// Returns a file's name as it was before gzip.
fn plain_name(path: &Path) -> &[u8] {
    let name = path.file_name().unwrap_or_default().as_bytes();
    name.strip_suffix(b".gz").unwrap_or(name)
}

fn is_manifest(path: &Path) -> bool {
    plain_name(path).ends_with(b".manifest")
}

fn manifests_in(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths = directory.read_dir()?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>()?;
    paths.retain(|path| is_manifest(path) && !plain_name(path).starts_with(b"temp-"));
    Ok(paths)
}

/// Returns whether Redis has named the file as one of several.
pub fn is_named_as_part(path: &Path) -> bool {
    let ends = [".base.rdb", ".base.aof", ".incr.aof"];
    ends.iter().filter_map(|end| plain_name(path).strip_suffix(end.as_bytes())).any(|stem| {
        let sequence = stem.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
        number::<u64>(sequence).is_ok()
    })
}

impl Manifest {
    /// Returns the manifest that `path` is, contains, or is listed in.
    pub fn find(path: &Path, server: &dyn Server) -> Result<Option<Self>> {
        if path.is_dir() {
            return match &manifests_in(path)?[..] {
                [manifest] => Self::read(manifest, server).map(Some),
                [] => bail!("it has no manifest; name an appendonlydir, or a file"),
                _ => bail!("it has several manifests; name one"),
            };
        }
        if is_manifest(path) {
            return Self::read(path, server).map(Some);
        }
        // An ordinary file may be in an unreadable directory, or beside other programs' manifests.
        let directory = path.canonicalize().ok().and_then(|path| Some(path.parent()?.to_owned()));
        let others = directory.and_then(|directory| manifests_in(&directory).ok());
        let mut others = others.iter().flatten().filter_map(|path| Self::read(path, server).ok());
        Ok(others.find(|Self { parts, history, .. }| {
            parts.iter().chain(history).any(|listed| plain_name(listed) == plain_name(path))
        }))
    }

    fn read(path: &Path, server: &dyn Server) -> Result<Self> {
        let input = Input::open(path)?;
        let mut content = input.read()?.0.take(MANIFEST_BYTES_MAX);
        let mut this = Self { path: path.to_owned(), parts: Vec::new(), history: Vec::new() };
        let (mut base, mut latest) = (None, 0);
        for (line, count) in content.by_ref().split(b'\n').zip(1_u64..) {
            let line = line?;
            if matches!(line.trim_ascii(), [] | [b'#', ..]) {
                continue;
            }
            let malformed = || format!("line {count} of {} is malformed", path.display());
            let words = server.split_inline(line.trim_ascii()).with_context(malformed)?;
            let (name, sequence, kind) = entry(&words).with_context(malformed)?;
            let file = path.with_file_name(name);
            match kind {
                b"b" if base.is_none() => base = Some(file),
                b"i" if sequence > latest => {
                    latest = sequence;
                    this.parts.push(file);
                }
                b"h" => this.history.push(file),
                _ => bail!(malformed()),
            }
        }
        ensure!(content.limit() > 0, "{} is too large for a manifest", path.display());
        this.parts.splice(..0, base);
        ensure!(!this.parts.is_empty(), "{} lists no file", path.display());
        Ok(this)
    }

    /// Opens all files at once, before a running server can replace them.
    pub fn open_parts(&self) -> Result<Vec<Input>> {
        let open = |path: &PathBuf| {
            let mut compressed = path.clone();
            compressed.as_mut_os_string().push(".gz");
            Input::open(if !path.exists() && compressed.exists() { &compressed } else { path })
        };
        self.parts.iter().map(open).collect()
    }
}

/// Returns name, sequence number and type. Later servers add other pairs.
fn entry(words: &[Bytes]) -> Option<(&OsStr, u64, &[u8])> {
    let (pairs, []) = words.as_chunks() else { return None };
    let value = |wanted: &[u8]| {
        pairs.iter().find(|[key, _]| key.eq_ignore_ascii_case(wanted)).map(|[_, value]| &value[..])
    };
    let name = value(b"file").filter(|name| !name.contains(&b'/'))?;
    Some((OsStr::from_bytes(name), number(value(b"seq")?).ok()?, value(b"type")?))
}
