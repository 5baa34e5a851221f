//! The first line of a script or library, and the flags that it can name.

use squall_resp::{Frame, error};

use crate::{Flags, is, one_line};

const FLAG_NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

pub(crate) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or \
    underscores(_) and must be at least one character long";

/// A bit for each of [`FLAG_NAMES`]. Snapshots contain these bits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlagSet(pub u8);

impl FlagSet {
    pub fn with(self, name: &[u8]) -> Option<Self> {
        FLAG_NAMES
            .iter()
            .position(|known| known.as_bytes() == name)
            .map(|bit| Self(self.0 | 1 << bit))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..FLAG_NAMES.len()).filter(move |bit| self.0 >> bit & 1 != 0).map(|bit| FLAG_NAMES[bit])
    }

    pub fn flags(self) -> Flags {
        Flags { has_shebang: true, no_writes: self.0 & 1 != 0, allow_oom: self.0 & 2 != 0 }
    }
}

pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the Lua code. It includes the end of the first line, to keep line numbers.
pub(crate) fn body(source: &[u8]) -> &[u8] {
    &source[first_line(source).map_or(0, <[u8]>::len)..]
}

fn first_line(source: &[u8]) -> Option<&[u8]> {
    Some(&source[..2 + memchr::memchr(b'\n', source.strip_prefix(b"#!")?)?])
}

/// Splits at spaces outside quotes, into the engine and the options.
fn words(line: &[u8]) -> Option<(String, Vec<String>)> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for letter in one_line(line).chars() {
        match quote {
            Some(open) if open == letter => quote = None,
            None if letter == '"' || letter == '\'' => quote = Some(letter),
            None if letter.is_ascii_whitespace() => words.push(String::new()),
            _ => words.last_mut()?.push(letter),
        }
    }
    let mut words = words.into_iter().filter(|word| !word.is_empty());
    let engine = words.next()?.strip_prefix("#!")?.to_owned();
    quote.is_none().then(|| (engine, words.collect()))
}

pub(crate) fn script_flags(source: &[u8]) -> Result<Flags, Frame> {
    if !source.starts_with(b"#!") {
        return Ok(Flags::default());
    }
    let line = first_line(source).ok_or(Frame::error("ERR Invalid script shebang"))?;
    let (engine, options) =
        words(line).ok_or(Frame::error("ERR Invalid engine in script shebang"))?;
    if engine != "lua" {
        return Err(error!("ERR Unexpected engine in script shebang: #!{engine}"));
    }
    let mut set = FlagSet::default();
    for option in options {
        let names = option
            .strip_prefix("flags=")
            .ok_or_else(|| error!("ERR Unknown lua shebang option: {option}"))?;
        for name in names.split(',').filter(|_| !names.is_empty()) {
            set = set
                .with(name.as_bytes())
                .ok_or_else(|| error!("ERR Unexpected flag in script shebang: {name}"))?;
        }
    }
    Ok(set.flags())
}

pub(crate) fn library_name(source: &[u8]) -> Result<String, Frame> {
    if !source.starts_with(b"#!") {
        return Err(Frame::error("ERR Missing library metadata"));
    }
    let (engine, options) =
        first_line(source).and_then(words).ok_or(Frame::error("ERR Invalid library metadata"))?;
    let mut name = None;
    for option in &options {
        let Some((_, value)) = option.split_once('=').filter(|(key, _)| is(key.as_bytes(), "name"))
        else {
            return Err(error!("ERR Invalid metadata value given: {option}"));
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
        Some(_) if !is(engine.as_bytes(), "lua") => Err(error!("ERR Engine '{engine}' not found")),
        Some(name) => Ok(name.to_owned()),
    }
}
