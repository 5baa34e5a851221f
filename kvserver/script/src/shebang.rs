//! The first line of a script or library, and the flags that it can name.

use squall_resp::{Frame, error};

use crate::{Flags, Outcome, is_keyword, one_line};

/// In the order of their bits. Squall accepts and lists the last three, which have no effect.
const FLAG_NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

pub(crate) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or \
    underscores(_) and must be at least one character long";

/// A bit for each of [`FLAG_NAMES`]. Snapshots contain these bits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlagSet(pub u8);

impl FlagSet {
    const NO_WRITES: u8 = 1 << 0;
    const ALLOW_OOM: u8 = 1 << 1;

    /// Adds a flag. Returns `None` for an unknown name.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let index = FLAG_NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(Self(self.0 | 1 << index))
    }

    fn has(self, bit: u8) -> bool {
        self.0 & bit != 0
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let indices = (0..FLAG_NAMES.len()).filter(move |index| self.has(1 << index));
        indices.map(|index| FLAG_NAMES[index])
    }

    /// Returns what the host needs to know.
    pub fn flags(self) -> Flags {
        Flags {
            has_shebang: true,
            no_writes: self.has(Self::NO_WRITES),
            allow_oom: self.has(Self::ALLOW_OOM),
        }
    }
}

/// Whether a library or function may have this name.
pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the Lua code. It includes the end of the first line, to keep line numbers.
pub(crate) fn body(source: &[u8]) -> &[u8] {
    match shebang_line(source) {
        Some(line) => &source[line.len()..],
        None => source,
    }
}

/// Returns the first line without its end, if it starts with `#!` and has an end.
fn shebang_line(source: &[u8]) -> Option<&[u8]> {
    if !source.starts_with(b"#!") {
        return None;
    }
    Some(&source[..memchr::memchr(b'\n', source)?])
}

/// A line `#!engine option...`.
struct Shebang {
    engine: String,
    options: Vec<String>,
}

impl Shebang {
    /// Splits at spaces outside quotes. Returns `None` if a quote is not closed.
    fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Vec::new();
        let mut word = String::new();
        let mut open_quote = None;
        for letter in one_line(line).chars() {
            match open_quote {
                Some(quote) if letter == quote => open_quote = None,
                None if letter == '"' || letter == '\'' => open_quote = Some(letter),
                None if letter.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
                _ => word.push(letter),
            }
        }
        if open_quote.is_some() {
            return None;
        }
        words.push(word);
        let mut words = words.into_iter().filter(|word| !word.is_empty());
        let engine = words.next()?.strip_prefix("#!")?.to_owned();
        Some(Self { engine, options: words.collect() })
    }
}

/// Reads `#!lua flags=a,b`, which a script may omit.
pub(crate) fn script_flags(source: &[u8]) -> Outcome<Flags> {
    if !source.starts_with(b"#!") {
        return Ok(Flags::default());
    }
    let line = shebang_line(source).ok_or(Frame::error("ERR Invalid script shebang"))?;
    let Shebang { engine, options } =
        Shebang::parse(line).ok_or(Frame::error("ERR Invalid engine in script shebang"))?;
    if engine != "lua" {
        return Err(error!("ERR Unexpected engine in script shebang: #!{engine}"));
    }
    let mut set = FlagSet::default();
    for option in options {
        let names = option
            .strip_prefix("flags=")
            .ok_or_else(|| error!("ERR Unknown lua shebang option: {option}"))?;
        if names.is_empty() {
            continue;
        }
        for name in names.split(',') {
            set = set
                .with(name.as_bytes())
                .ok_or_else(|| error!("ERR Unexpected flag in script shebang: {name}"))?;
        }
    }
    Ok(set.flags())
}

/// Reads `#!lua name=a`, which a library must have.
pub(crate) fn library_name(source: &[u8]) -> Outcome<String> {
    if !source.starts_with(b"#!") {
        return Err(Frame::error("ERR Missing library metadata"));
    }
    let Shebang { engine, options } = shebang_line(source)
        .and_then(Shebang::parse)
        .ok_or(Frame::error("ERR Invalid library metadata"))?;
    let mut name = None;
    for option in &options {
        let value = match option.split_once('=') {
            Some((key, value)) if is_keyword(key.as_bytes(), "name") => value,
            _ => return Err(error!("ERR Invalid metadata value given: {option}")),
        };
        if name.replace(value).is_some() {
            return Err(Frame::error(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    match name {
        None => Err(Frame::error("ERR Library name was not given")),
        Some(name) if !is_valid_name(name.as_bytes()) => Err(Frame::error(INVALID_NAME)),
        Some(_) if !is_keyword(engine.as_bytes(), "lua") => {
            Err(error!("ERR Engine '{engine}' not found"))
        }
        Some(name) => Ok(name.to_owned()),
    }
}
