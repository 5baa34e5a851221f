//! Permissions: the part of Redis's ACL that needs the command table.
//!
//! The records of users are in [`crate::store::users`]. A connection checks its commands against
//! the node's copy of them. Every replica checks the commands of scripts.

mod check;
mod denial;
mod needs;
mod rules;
#[cfg(test)]
mod tests;

pub use self::denial::Denial;
pub(crate) use self::needs::Needs;
pub use self::needs::reads_prefix;
pub use self::rules::{decode_users, describe_user, join_selectors, set_user};
pub(crate) use self::rules::{find_commands, set_user_at};
