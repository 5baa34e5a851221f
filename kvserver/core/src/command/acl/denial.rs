//! What a user may not do, in the words of replies and of `ACL LOG`.

use alloc::string::String;

use crate::command::prelude::*;
use crate::store::users::Edition;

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

    /// Returns the reply to a client of this user. It names no key or channel.
    pub fn reply(&self, user: &[u8]) -> Frame {
        match self {
            Denial::SortOption(name) => {
                error!("ERR {name} option of SORT denied due to insufficient ACL permissions.")
            }
            _ => error!("NOPERM {}", self.summary(user)),
        }
    }

    /// Returns the reply of `ACL DRYRUN`.
    pub fn explain(&self, user: &[u8]) -> String {
        let verb = if matches!(self, Denial::Command(_)) { "run" } else { "access" };
        let (object, kind) = (self.object(), self.reason());
        format!("User {} has no permissions to {verb} the '{object}' {kind}", text(user))
    }

    fn summary(&self, user: &[u8]) -> String {
        match self {
            Denial::Command(_) => self.explain(user),
            _ => format!("No permissions to access a {}", self.reason()),
        }
    }

    pub(crate) fn reply_to_script(&self, user: &[u8], edition: Edition) -> Frame {
        match (edition, self) {
            (Edition::First, _) => self.first_reply_to_script(),
            (Edition::Redis8, Denial::SortOption(_)) => self.reply(user),
            (Edition::Redis8, _) => error!("ERR ACL failure in script: {}", self.summary(user)),
        }
    }

    fn first_reply_to_script(&self) -> Frame {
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
