//! Finds rows of the command table by name and by number. The compiler builds the index.

use super::Spec;
use super::prelude::*;
use super::table::{COMMANDS, INTERNAL};

/// The numbers of all commands are below this.
pub const NUMBERS: usize = 640;
/// At least twice the number of commands, so that a search ends soon.
const SLOTS: usize = 1024;
/// No command has a longer name, so a client cannot make the hash take long.
const HASHED_BYTES_MAX: usize = 32;
/// Redis's error for an unknown command quotes this much of the arguments together.
const QUOTED_BYTES_MAX: usize = 128;

struct Index {
    /// A hash table with linear probing. It has neither subcommands nor internal commands.
    by_name: [Option<&'static Spec>; SLOTS],
    by_number: [Option<&'static Spec>; NUMBERS],
}

static INDEX: Index = {
    let mut index = Index { by_name: [None; SLOTS], by_number: [None; NUMBERS] };
    index.add_names(COMMANDS);
    index.add_numbers(COMMANDS);
    index.add_numbers(INTERNAL);
    index
};

impl Index {
    const fn add_names(&mut self, mut specs: &'static [Spec]) {
        while let [spec, rest @ ..] = specs {
            assert!(spec.name.len() <= HASHED_BYTES_MAX, "a name is too long");
            let mut slot = first_slot(spec.name.as_bytes());
            while self.by_name[slot].is_some() {
                slot = (slot + 1) % SLOTS;
            }
            self.by_name[slot] = Some(spec);
            specs = rest;
        }
    }

    const fn add_numbers(&mut self, mut specs: &'static [Spec]) {
        while let [spec, rest @ ..] = specs {
            let number = spec.number as usize;
            assert!(number < NUMBERS, "a number is too high: raise NUMBERS");
            assert!(
                self.by_number[number].is_none(),
                "two rows of table.rs have one number: give the new row the highest number in the \
                 file, `INTERNAL` included, plus 1"
            );
            self.by_number[number] = Some(spec);
            self.add_numbers(spec.subcommands);
            specs = rest;
        }
    }
}

/// Hashes a name in any case.
const fn first_slot(mut name: &[u8]) -> usize {
    const LOWER_CASE_BIT: u8 = 0x20;
    let mut hash = 0_usize;
    while let [byte, rest @ ..] = name {
        hash = hash.wrapping_mul(37).wrapping_add((*byte | LOWER_CASE_BIT) as usize);
        name = rest;
    }
    hash % SLOTS
}

#[doc(hidden)]
impl Spec {
    /// Returns all commands that clients can send, each before its subcommands.
    pub fn all() -> impl Iterator<Item = &'static Spec> {
        COMMANDS.iter().flat_map(Spec::family)
    }

    /// Returns this command and its subcommands.
    pub fn family(&'static self) -> impl Iterator<Item = &'static Spec> {
        core::iter::once(self).chain(self.subcommands)
    }

    #[inline]
    #[doc(hidden)]
    pub fn numbered(number: u64) -> Option<&'static Spec> {
        *INDEX.by_number.get(number as usize)?
    }

    /// Finds a command by its first argument, in any case.
    pub fn named(name: &[u8]) -> Option<&'static Spec> {
        let mut slot = first_slot(&name[..name.len().min(HASHED_BYTES_MAX)]);
        loop {
            let spec = INDEX.by_name[slot]?;
            if is(name, spec.name) {
                return Some(spec);
            }
            slot = (slot + 1) % SLOTS;
        }
    }

    /// Finds a command or a subcommand by its name in the table, such as `acl|cat`.
    pub fn with_full_name(name: &[u8]) -> Option<&'static Spec> {
        let parent = Self::named(name.split(|byte| *byte == b'|').next()?)?;
        parent.family().find(|spec| is(name, spec.name))
    }

    /// Finds the command or subcommand of a request.
    pub fn of(args: &[Bytes]) -> Parsed<&'static Spec> {
        let Some(spec) = args.first().and_then(|name| Self::named(name)) else {
            return Err(unknown_command(args));
        };
        match args.get(1) {
            Some(word) if !spec.subcommands.is_empty() => spec.subcommand(word),
            _ => Ok(spec),
        }
    }

    fn subcommand(&self, word: &[u8]) -> Parsed<&'static Spec> {
        let prefix_bytes = self.name.len() + "|".len();
        let found = self.subcommands.iter().find(|child| is(word, &child.name[prefix_bytes..]));
        found.ok_or_else(|| {
            let parent = self.name.to_uppercase();
            error!("ERR unknown subcommand '{}'. Try {parent} HELP.", text(word))
        })
    }
}

pub(super) fn unknown_command(args: &[Bytes]) -> Frame {
    let mut quoted = String::new();
    for argument in args.iter().skip(1) {
        if quoted.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let shown_bytes = argument.len().min(QUOTED_BYTES_MAX - quoted.len());
        quoted += &format!("'{}' ", text(&argument[..shown_bytes]));
    }
    let name = text(args.first().map_or(&[], |name| name));
    error!("ERR unknown command '{name}', with args beginning with: {quoted}")
}
