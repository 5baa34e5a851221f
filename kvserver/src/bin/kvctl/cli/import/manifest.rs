//! Finds the files of an `appendonlydir`, which Redis 7 and Valkey list in a manifest.

use std::ffi::OsStr;
use std::io::{BufRead, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use super::input::Input;
use super::words::number;
use crate::cli::Server;

const MANIFEST_BYTES_MAX: u64 = 16 << 20;

pub struct Manifest {
    pub path: PathBuf,
    /// The base, then the increments.
    parts: Vec<PathBuf>,
    /// What a rewrite has replaced.
    history: Vec<PathBuf>,
}

fn name_without_gz(path: &Path) -> &[u8] {
    let name = path.file_name().unwrap_or_default().as_bytes();
    name.strip_suffix(b".gz").unwrap_or(name)
}

fn is_manifest(path: &Path) -> bool {
    name_without_gz(path).ends_with(b".manifest")
}

fn manifests_in(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        // Redis writes a new manifest under this name, and then renames it.
        let is_unfinished = name_without_gz(&path).starts_with(b"temp-");
        if is_manifest(&path) && !is_unfinished {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns whether Redis has named the file as one of several, such as `appendonly.aof.1.base.rdb`.
pub fn is_named_as_part(path: &Path) -> bool {
    let ends = [".base.rdb", ".base.aof", ".incr.aof"];
    ends.iter().filter_map(|end| name_without_gz(path).strip_suffix(end.as_bytes())).any(|stem| {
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
        Ok(Self::listing(path, server))
    }

    /// Returns the manifest beside `file` that lists it. Errors are ignored: an ordinary file may
    /// be in an unreadable directory, or beside other programs' manifests.
    fn listing(file: &Path, server: &dyn Server) -> Option<Self> {
        let candidates = manifests_in(file.canonicalize().ok()?.parent()?).ok()?;
        let mut manifests = candidates.iter().filter_map(|path| Self::read(path, server).ok());
        manifests.find(|manifest| manifest.lists(file))
    }

    fn lists(&self, file: &Path) -> bool {
        let mut listed = self.parts.iter().chain(&self.history);
        listed.any(|listed| name_without_gz(listed) == name_without_gz(file))
    }

    fn read(path: &Path, server: &dyn Server) -> Result<Self> {
        let input = Input::open(path)?;
        let mut content = input.read()?.reader.take(MANIFEST_BYTES_MAX);
        let mut base = None;
        let mut increments = Vec::new();
        let mut last_sequence = 0;
        let mut history = Vec::new();
        for (line, line_number) in content.by_ref().split(b'\n').zip(1_u64..) {
            let line = line?;
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let malformed = || format!("line {line_number} of {} is malformed", path.display());
            let words = server.split_inline(line).with_context(malformed)?;
            let entry = Entry::parse(&words).with_context(malformed)?;
            let file = path.with_file_name(entry.name);
            match entry.role {
                Role::Base if base.is_none() => base = Some(file),
                Role::Increment if entry.sequence > last_sequence => {
                    last_sequence = entry.sequence;
                    increments.push(file);
                }
                Role::History => history.push(file),
                Role::Base | Role::Increment => bail!(malformed()),
            }
        }
        ensure!(content.limit() > 0, "{} is too large for a manifest", path.display());
        let parts: Vec<_> = base.into_iter().chain(increments).collect();
        ensure!(!parts.is_empty(), "{} lists no file", path.display());
        Ok(Self { path: path.to_owned(), parts, history })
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

/// A line of a manifest, such as `file appendonly.aof.1.base.rdb seq 1 type b`.
struct Entry<'a> {
    /// Has no slash, so the file is in the manifest's directory.
    name: &'a OsStr,
    sequence: u64,
    role: Role,
}

enum Role {
    Base,
    Increment,
    History,
}

impl<'a> Entry<'a> {
    /// Ignores the other pairs that later servers add.
    fn parse(words: &'a [Bytes]) -> Option<Self> {
        let (pairs, []) = words.as_chunks() else { return None };
        let value = |wanted: &[u8]| {
            let [_, value] = pairs.iter().find(|[key, _]| key.eq_ignore_ascii_case(wanted))?;
            Some(&value[..])
        };
        let name = value(b"file").filter(|name| !name.contains(&b'/'))?;
        let role = match value(b"type")? {
            b"b" => Role::Base,
            b"i" => Role::Increment,
            b"h" => Role::History,
            _ => return None,
        };
        Some(Self { name: OsStr::from_bytes(name), sequence: number(value(b"seq")?).ok()?, role })
    }
}
