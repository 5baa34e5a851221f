//! Reads the lines of a `redis.conf` or an ACL file, and of the files that they name. It knows
//! their syntax, but no key other than `include`, `aclfile` and `dir`.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use squall_client::config::Equivalent;
use squall_resp::{glob, split_inline};

/// Far above any real file, and below most files of data.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// One line.
#[derive(Clone)]
pub struct Directive {
    /// `FILE:LINE`
    pub place: String,
    /// In lower case.
    pub key: String,
    pub arguments: Vec<Bytes>,
}

impl Directive {
    /// Returns the argument of a key that takes one.
    pub fn value(&self) -> Result<&Bytes> {
        let Self { place, key, arguments } = self;
        let [value] = &arguments[..] else {
            bail!("{place}: {key} takes one value; put quotes around one that has spaces")
        };
        Ok(value)
    }

    /// Returns the arguments for a message, so they must not be secret.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.arguments.join(&b' ')).into_owned()
    }
}

/// Returns the last directive with this key: it overrides the others.
pub fn last<'a>(directives: &'a [Directive], key: &str) -> Option<&'a Directive> {
    directives.iter().rfind(|directive| directive.key == key)
}

#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// Words may have quotes and escapes.
    Config,
    /// Spaces separate words, and a quote is an ordinary character.
    Acl,
}

/// Tells settings from data by the first line that is no comment, or else by the file's name.
pub fn is_settings_file(path: &Path) -> bool {
    let Ok(start) = read_start(path) else { return false };
    let text = decode(start);
    let first = lines(&text).next().map_or(&[][..], |(_, line)| line);
    let is_data = [&b"REDIS0"[..], b"VALKEY0", b"*", b"\x1f\x8b"].map(|m| first.starts_with(m));
    let is_known = Equivalent::of(&String::from_utf8_lossy(first_word(first))).is_some();
    !is_data.contains(&true)
        && (is_known || has_extension(path, "conf") || has_extension(path, "acl"))
}

/// Returns the directives in their order, with those of other files in place of an `include`. The
/// users of an `aclfile` come last.
pub fn read(path: &Path) -> Result<Vec<Directive>> {
    let text = read_text(path)?;
    let has_only_users =
        lines(&text).all(|(_, line)| first_word(line).eq_ignore_ascii_case(b"user"));
    let is_acl = has_extension(path, "acl") || (has_only_users && !has_extension(path, "conf"));
    let mut reader = Reader::default();
    reader.read(path, if is_acl { Syntax::Acl } else { Syntax::Config })?;
    if let Some(directive) = last(&reader.directives, "aclfile").cloned()
        && !directive.value()?.is_empty()
    {
        reader.follow(&directive, path, Syntax::Acl)?;
    }
    Ok(reader.directives)
}

#[derive(Default)]
struct Reader {
    directives: Vec<Directive>,
    /// The files that are being read, outermost first.
    open: Vec<PathBuf>,
}

impl Reader {
    fn read(&mut self, path: &Path, syntax: Syntax) -> Result<()> {
        let (text, name) = (read_text(path)?, path.display());
        let identity = path.canonicalize()?;
        ensure!(!self.open.contains(&identity), "{name} includes itself");
        self.open.push(identity);
        for (number, line) in lines(&text) {
            let directive = parse(format!("{name}:{number}"), line, syntax)?;
            if directive.key == "include" {
                self.follow(&directive, path, Syntax::Config)?;
            } else {
                self.directives.push(directive);
            }
        }
        self.open.pop();
        Ok(())
    }

    /// Reads the files that a directive of the file `from` names.
    fn follow(&mut self, directive: &Directive, from: &Path, syntax: Syntax) -> Result<()> {
        let named = path_of(directive.value()?);
        let own_folder = from.parent().unwrap_or(Path::new(""));
        let dir = last(&self.directives, "dir").and_then(|dir| dir.value().ok()).map(path_of);
        // Redis starts at its `dir`. Files from another host were probably copied to one folder.
        let candidates = [
            Some(own_folder.join(dir.unwrap_or(Path::new(""))).join(named)),
            Some(own_folder.join(named)),
            Some(named.to_owned()),
        ];
        let beside = named.file_name().filter(|_| !has_wildcard(named));
        let candidates = candidates.into_iter().chain([beside.map(|name| own_folder.join(name))]);
        let found = candidates.flatten().map(|path| expand(&path)).find(|found| !found.is_empty());
        let (place, name) = (&directive.place, named.display());
        // As in Redis, a pattern may match nothing.
        ensure!(
            found.is_some() || has_wildcard(named),
            "{place}: {name} does not exist; copy it to the folder of {}",
            from.display()
        );
        found.iter().flatten().try_for_each(|path| self.read(path, syntax))
    }
}

fn parse(place: String, line: &[u8], syntax: Syntax) -> Result<Directive> {
    let mut words = match syntax {
        Syntax::Config => {
            split_inline(line).with_context(|| format!("{place}: unbalanced quotes"))?
        }
        Syntax::Acl => {
            let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            words.map(Bytes::copy_from_slice).collect()
        }
    };
    // Redis refuses a comment after a value, but its meaning is clear.
    if let Some(position) = words.iter().skip(2).position(|word| word == "#") {
        words.truncate(2 + position);
    }
    // The line is not shown: it may be a part of a password.
    let is_key = |key: &[u8]| key.iter().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(c));
    ensure!(words.len() >= 2 && is_key(&words[0]), "{place}: expected a key and a value");
    let key = String::from_utf8_lossy(&words.remove(0)).to_ascii_lowercase();
    ensure!(syntax == Syntax::Config || key == "user", "{place}: expected `user NAME RULE...`");
    Ok(Directive { place, key, arguments: words })
}

fn read_start(path: &Path) -> Result<Vec<u8>> {
    // A pipe could be read only once.
    ensure!(path.metadata()?.is_file(), "it is not a regular file");
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_text(path: &Path) -> Result<Vec<u8>> {
    let name = path.display();
    let bytes = read_start(path).with_context(|| format!("cannot read {name}"))?;
    ensure!((bytes.len() as u64) < FILE_BYTES_MAX, "{name} is too large for settings");
    Ok(decode(bytes))
}

/// Removes a byte order mark, and converts UTF-16. Other bytes stay: a password may be any.
fn decode(bytes: Vec<u8>) -> Vec<u8> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit));
        String::from_utf16_lossy(&units).into_bytes()
    };
    match &bytes[..] {
        [0xef, 0xbb, 0xbf, rest @ ..] => rest.to_vec(),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => bytes,
    }
}

/// Returns the lines that are neither empty nor comments, with their numbers.
fn lines(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
    let lines = text.split(move |byte| *byte == end).map(<[u8]>::trim_ascii);
    (1..).zip(lines).filter(|(_, line)| !matches!(line, [] | [b'#', ..]))
}

fn first_word(line: &[u8]) -> &[u8] {
    line.split(u8::is_ascii_whitespace).next().unwrap_or_default()
}

pub fn path_of(word: &Bytes) -> &Path {
    Path::new(std::ffi::OsStr::from_bytes(word))
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

fn has_wildcard(path: &Path) -> bool {
    path.as_os_str().as_bytes().iter().any(|byte| b"*?[".contains(byte))
}

/// Returns the existing paths that a pattern matches, sorted.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    if pattern.exists() {
        return vec![pattern.components().collect()];
    }
    let (Some(parent), Some(name)) = (pattern.parent(), pattern.file_name()) else {
        return Vec::new();
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let folders = expand(parent).into_iter().filter_map(|folder| fs::read_dir(folder).ok());
    let matches = |entry: &fs::DirEntry| {
        let found = entry.file_name();
        !found.as_bytes().starts_with(b".") && glob::matches(name.as_bytes(), found.as_bytes())
    };
    let mut paths = Vec::from_iter(folders.flatten().flatten().filter(matches).map(|e| e.path()));
    paths.sort();
    paths
}
