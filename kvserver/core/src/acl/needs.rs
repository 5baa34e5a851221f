//! The keys and channels that a command needs, and the wording of a denial.

use crate::command::prelude::*;
use crate::command::{Call, Search};

pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;

#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    /// With `READ` and `WRITE`. For 0 either one is enough.
    Key(&'a [u8], u8),
    /// Reading all keys with this prefix.
    Prefix(&'a [u8]),
    /// `BY` or `GET`, which can read any key.
    SortOption(&'static str),
    Channel {
        name: &'a [u8],
        is_pattern: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    Command(&'static str),
    Key(String),
    SortOption(&'static str),
    Channel(String),
}

impl Need<'_> {
    pub fn denial(self) -> Denial {
        match self {
            Need::Key(key, _) => Denial::Key(text(key).into()),
            Need::Prefix(prefix) => Denial::Key(format!("{}*", text(prefix))),
            Need::SortOption(option) => Denial::SortOption(option),
            Need::Channel { name, .. } => Denial::Channel(text(name).into()),
        }
    }
}

impl Denial {
    /// Returns the reason and the object, as in `ACL LOG`.
    pub fn subject(&self) -> (&'static str, &str) {
        match self {
            Denial::Command(name) => ("command", name),
            Denial::Key(key) => ("key", key),
            Denial::SortOption(_) => ("key", "*"),
            Denial::Channel(name) => ("channel", name),
        }
    }

    pub fn reply(&self) -> Frame {
        let what = match self {
            Denial::SortOption(name) => {
                return error!(
                    "ERR {name} option of SORT denied due to insufficient ACL permissions."
                );
            }
            Denial::Command(name) => format!("run the '{name}' command"),
            _ => format!("access one of the {}s used as arguments", self.subject().0),
        };
        error!("NOPERM this user has no permissions to {what}")
    }

    pub fn reply_to_script(&self) -> Frame {
        let what = match self {
            Denial::Command(_) => "run this command or subcommand",
            Denial::Channel(_) => "publish to the channel mentioned in the command",
            _ => "access at least one of the keys mentioned in the command arguments",
        };
        error!("ERR The user executing the script can't {what}")
    }
}

type Visit<'a> = dyn FnMut(Need) -> Result<(), Denial> + 'a;

/// Visits what a call needs. Where an argument could be an option or a value, both readings count.
pub(super) fn for_each_need(call: &Call, visit: &mut Visit) -> Result<(), Denial> {
    let (name, args) = (call.spec.name, &call.args[..]);
    let after = |start: usize, word: &'static str| {
        args.windows(2).skip(start).filter(move |pair| is(&pair[0], word)).map(|pair| &pair[1])
    };
    for keys in call.spec.keys.iter().filter(|keys| keys.access != "not_key") {
        let access = match name {
            "set" if !args[3..].iter().any(|option| is(option, "GET")) => WRITE,
            "bitfield" if after(2, "SET").chain(after(2, "INCRBY")).next().is_none() => READ,
            _ => access_of(keys.access),
        };
        let visit = |key: &Bytes| visit(Need::Key(key, access));
        match keys.search {
            Search::After(word) => after(keys.start, word).try_for_each(visit)?,
            _ => paced(keys.positions(args)).map(|at| &args[at]).try_for_each(visit)?,
        }
    }
    let is_pattern = name == "psubscribe";
    match name {
        "publish" | "spublish" => visit(Need::Channel { name: &args[1], is_pattern }),
        "subscribe" | "ssubscribe" | "psubscribe" => {
            paced(&args[1..]).try_for_each(|name| visit(Need::Channel { name, is_pattern }))
        }
        "sort" | "sort_ro" => ["BY", "GET"]
            .into_iter()
            .filter(|option| after(2, option).any(|pattern| pattern.contains(&b'*')))
            .try_for_each(|option| visit(Need::SortOption(option))),
        "prefix" => visit(Need::Prefix(&args[1])),
        "range" => {
            let [from, to] = [1, 2].map(|at| args[at].get(1..).unwrap_or_default());
            visit(Need::Prefix(&from[..from.iter().zip(to).take_while(|(a, b)| a == b).count()]))
        }
        "changes" => {
            let filter = args[2..].as_chunks().0.iter().find_map(|[option, value]| {
                let key = is(option, "KEY").then_some(Need::Key(value, READ));
                key.or(is(option, "PREFIX").then_some(Need::Prefix(value)))
            });
            visit(filter.unwrap_or(Need::Prefix(b"")))
        }
        "transaction" => paced(&args[2..]).step_by(2).try_for_each(|key| visit(Need::Key(key, 0))),
        _ => Ok(()),
    }
}

/// Translates the words of a key specification.
fn access_of(words: &str) -> u8 {
    words.split(' ').fold(0, |access, word| match word {
        "access" => access | READ,
        "insert" | "update" | "delete" => access | WRITE,
        _ => access,
    })
}
