//! What a user may not do, in the words of replies and of `ACL LOG`.

use alloc::string::String;

use crate::command::prelude::*;

/// The first permission that a call lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    Command(&'static str),
    Key(String),
    /// `BY` or `GET` with a pattern, which needs the permission to read every key.
    SortOption(&'static str),
    Channel(String),
}

impl Denial {
    /// Returns the field `reason` of `ACL LOG`.
    pub fn reason(&self) -> &'static str {
        match self {
            Denial::Command(_) => "command",
            Denial::Key(_) | Denial::SortOption(_) => "key",
            Denial::Channel(_) => "channel",
        }
    }

    /// Returns the field `object` of `ACL LOG`.
    pub fn object(&self) -> &str {
        match self {
            Denial::Command(name) => name,
            Denial::Key(name) | Denial::Channel(name) => name,
            Denial::SortOption(_) => "*",
        }
    }

    pub fn reply(&self) -> Frame {
        match self {
            Denial::Command(name) => {
                error!("NOPERM this user has no permissions to run the '{name}' command")
            }
            Denial::Key(_) | Denial::Channel(_) => error!(
                "NOPERM this user has no permissions to access one of the {}s used as arguments",
                self.reason()
            ),
            Denial::SortOption(name) => {
                error!("ERR {name} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }

    pub(crate) fn reply_to_script(&self) -> Frame {
        let action = match self {
            Denial::Command(_) => "run this command or subcommand",
            Denial::Key(_) | Denial::SortOption(_) => {
                "access at least one of the keys mentioned in the command arguments"
            }
            Denial::Channel(_) => "publish to the channel mentioned in the command",
        };
        error!("ERR The user executing the script can't {action}")
    }
}
