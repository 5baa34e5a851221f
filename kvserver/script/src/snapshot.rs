//! The form of a [`Catalog`] in snapshots. Counts, numbers and strings are those of `codec.rs`.
//!
//! | part | content |
//! |---|---|
//! | catalog | version byte, count, scripts by digest, count, libraries by name |
//! | script | number of its last use or [`PINNED`], source |
//! | library | source, count, functions |
//! | function | name, byte of flags, byte 0 or byte 1 and the description |

use std::sync::Arc;

use bytes::Buf;

use crate::catalog::{Catalog, FunctionInfo, Libraries, Library, Script, Scripts, Source};
use crate::codec::{put_length, put_string, take_length, take_string};
use crate::shebang::{self, FlagSet};

const VERSION: u8 = 1;
/// Uses count from 1.
const PINNED: u64 = 0;
/// Leaves room to count further.
const LAST_USE_MAX: u64 = i64::MAX as u64;

impl Catalog {
    /// Appends the state to `out`. Equal states are equal bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        put_length(out, self.scripts.iter().len() as u64);
        for script in self.scripts.iter() {
            put_length(out, script.last_use.unwrap_or(PINNED));
            put_string(out, &script.source.text);
        }
        put_length(out, self.libraries.iter().len() as u64);
        for library in self.libraries.iter() {
            put_library(out, library);
        }
    }

    /// Reads exactly what [`Catalog::encode`] has written. Returns `None` for malformed bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<Catalog> {
        let input = &mut bytes;
        if input.try_get_u8().ok()? != VERSION {
            return None;
        }
        let mut scripts = Scripts::default();
        for _ in 0..take_length(input)? {
            let script = take_script(input)?;
            if script.last_use.is_some_and(|last_use| scripts.has_use(last_use)) {
                return None;
            }
            scripts.insert(script);
        }
        let mut libraries = Libraries::default();
        for _ in 0..take_length(input)? {
            libraries = libraries.with(Arc::new(take_library(input)?)).ok()?;
        }
        input.is_empty().then(|| Catalog { scripts: scripts.into(), libraries: libraries.into() })
    }
}

fn put_library(out: &mut Vec<u8>, library: &Library) {
    put_string(out, &library.source.text);
    put_length(out, library.functions.len() as u64);
    for function in &library.functions {
        put_string(out, &function.name);
        out.push(function.flags.0);
        out.push(function.description.is_some().into());
        if let Some(description) = &function.description {
            put_string(out, description);
        }
    }
}

fn take_script(input: &mut &[u8]) -> Option<Script> {
    let last_use = match take_length(input)? {
        PINNED => None,
        last_use if last_use <= LAST_USE_MAX => Some(last_use),
        _ => return None,
    };
    let script = Script::new(take_string(input)?).ok()?;
    Some(Script { last_use, ..script })
}

fn take_library(input: &mut &[u8]) -> Option<Library> {
    let source = Source::new(take_string(input)?);
    let name = shebang::library_name(&source.text).ok()?;
    let mut functions = Vec::new();
    for _ in 0..take_length(input)? {
        functions.push(take_function(input)?);
    }
    Some(Library { name, source, functions })
}

fn take_function(input: &mut &[u8]) -> Option<FunctionInfo> {
    let name = take_string(input)?.to_vec();
    let flags = FlagSet(input.try_get_u8().ok()?);
    let has_description = input.try_get_u8().ok()? != 0;
    let description = if has_description { Some(take_string(input)?.to_vec()) } else { None };
    Some(FunctionInfo { name, description, flags })
}
