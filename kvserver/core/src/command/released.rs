//! How programs outside this crate classify commands. The server itself uses the table.

#![allow(missing_docs, reason = "the variants are named after the commands")]

use bytes::Bytes;

use super::{Range, Spec};

/// Which part of a node executes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The front end.
    Connection(ConnectionCommand),
    /// The store, without changing it.
    Read,
    /// The store, by way of the log.
    Write,
}

macro_rules! connection_commands {
    ($($name:ident)*) => {
        /// Commands that concern the connection or the server, and not the store. Those without
        /// a variant of their own count as `Client`; [`Spec::name`] tells them apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ConnectionCommand { $($name),* }

        const NAMES: &[(&str, ConnectionCommand)] =
            &[$((stringify!($name), ConnectionCommand::$name)),*];
    };
}

connection_commands! {
    Auth Changes Client Command Config Discard Echo Exec Hello Info Multi Ping Quit Reset Select
    Slowlog Unwatch Watch
}

impl Spec {
    /// Returns which part of a node executes it.
    pub fn kind(&self) -> Kind {
        if self.action.local.is_some() || !self.action.is_of_store() {
            let named = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(self.word));
            return Kind::Connection(
                named.map_or(ConnectionCommand::Client, |(_, command)| *command),
            );
        }
        if self.action.query.is_some() { Kind::Read } else { Kind::Write }
    }
}

/// A description of a command that reads strings. No function takes or returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read<'a> {
    Get(&'a [u8]),
    Mget(&'a [Bytes]),
    Strlen(&'a [u8]),
    Exists(&'a [Bytes]),
    Type(&'a [u8]),
    Scan { cursor: u64, count: usize, pattern: Option<&'a [u8]>, strings: bool },
    Keys(&'a [u8]),
    DbSize,
    RandomKey,
    Range(Range<'a>),
    Revision,
    Versions(&'a [Bytes]),
    GetVersioned(&'a [u8]),
}

/// A description of a command that writes strings. No function takes or returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    SetMany { pairs: &'a [Bytes], if_all_absent: bool },
    Append(&'a [u8], &'a [u8]),
    Increment(&'a [u8], i64),
    GetRemove(&'a [u8]),
    Remove(&'a [Bytes]),
    Persist(&'a [u8]),
    Check(u64),
    Clear,
}
