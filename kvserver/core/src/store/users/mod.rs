//! The records of users, with the rules of Redis's ACL. Part of the replicated state.
//!
//! This module parses, lists and encodes rules. It does not know the command table: its caller
//! passes a `FindCommands`, and `command/acl/` checks calls against the result.

mod command_rules;
mod selector;
mod user;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::cost::LONG_COST;

pub(crate) use self::command_rules::{COMMAND_NUMBERS, Commands, Edition, FindCommands, Sign};
pub(crate) use self::selector::{KeyAccess, Selector};
pub use self::user::{Limit, PasswordHash, User, hash_password};
use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::host::offload_if;

/// The user of a connection that has sent no `AUTH`. It cannot be removed.
pub const DEFAULT_USER: &[u8] = b"default";

/// Each change sends all users to all nodes.
const USERS_MAX: usize = 1024;
const RULES_MAX: usize = 1024;
/// For the name and all rules of one user.
const RULE_BYTES_MAX: usize = 16 * 1024;

/// Why a user cannot be changed. The messages are parts of replies.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserError {
    #[error("Usernames can't contain spaces or null characters")]
    InvalidName,
    #[error("a cluster has at most {USERS_MAX} users")]
    TooManyUsers,
    #[error("a user has at most {RULES_MAX} rules, of {RULE_BYTES_MAX} bytes together")]
    TooManyRules,
    #[error("{cause}")]
    InvalidRule { rule: Bytes, cause: RuleError },
}

/// Why a rule is invalid. The messages are parts of replies.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid: use \
         'resetkeys' first"
    )]
    PatternAfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid: use \
         'resetchannels' first"
    )]
    PatternAfterAllChannels,
    #[error("A limit is a number such as 500 or 10mb; 0 for none")]
    InvalidLimit,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    InvalidPasswordHash,
    #[error("The password you are trying to remove from the user does not exist")]
    UnknownPassword,
}

/// All users. Clones share them.
#[derive(Clone, Debug)]
pub struct Users {
    /// Counts the changes.
    pub version: u64,
    /// Invariant: each key is its user's name.
    by_name: Arc<BTreeMap<Bytes, Arc<User>>>,
}

impl Default for Users {
    fn default() -> Self {
        let mut users = Self { version: 0, by_name: Arc::default() };
        users.insert(User::initial());
        users
    }
}

impl Users {
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Returns the user of this name, or one without permissions if there is none.
    pub fn resolve(&self, name: &[u8]) -> Arc<User> {
        self.get(name).cloned().unwrap_or_else(|| Arc::new(User::new(name)))
    }

    /// Returns the users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Applies all rules to a user, or none. Creates the user if needed.
    pub(crate) fn set(
        &mut self,
        name: &[u8],
        rules: &[Bytes],
        find_commands: FindCommands,
    ) -> Result<(), UserError> {
        if !is_word(name) {
            return Err(UserError::InvalidName);
        }
        let mut user = match self.get(name) {
            Some(known) => User::clone(known),
            None if self.by_name.len() >= USERS_MAX => return Err(UserError::TooManyUsers),
            None => User::created_at(name, self.version),
        };
        check_size(name, rules)?;
        for rule in rules {
            user.apply(rule, find_commands)
                .map_err(|cause| UserError::InvalidRule { rule: rule.clone(), cause })?;
        }
        check_size(name, &user.rules())?;
        self.insert(user);
        self.version += 1;
        Ok(())
    }

    /// Adds or replaces a user, and leaves the version as it is.
    pub fn insert(&mut self, user: User) {
        Arc::make_mut(&mut self.by_name).insert(user.name.clone(), Arc::new(user));
    }

    /// Returns whether the user existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let existed = Arc::make_mut(&mut self.by_name).remove(name).is_some();
        if existed {
            self.version += 1;
        }
        existed
    }

    /// Encodes the version, then for each user: the name, `created`, `inherits_password`, the
    /// number of rules, and the rules as `ACL LIST` shows them. Numbers and lengths are varints.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.version);
        for user in self.iter() {
            put_bytes(&mut out, &user.name);
            put_varint(&mut out, user.created);
            put_varint(&mut out, user.inherits_password.into());
            let rules = user.rules();
            put_varint(&mut out, rules.len() as u64);
            for rule in &rules {
                put_bytes(&mut out, rule);
            }
        }
        out
    }

    /// Returns `None` if the encoding is damaged or has an invalid rule.
    pub(crate) fn decode(mut encoded: &[u8], find_commands: FindCommands) -> Option<Self> {
        offload_if(encoded.len() >= LONG_COST, || {
            let mut users = Self { version: take_varint(&mut encoded)?, ..Self::default() };
            while !encoded.is_empty() {
                users.insert(take_user(&mut encoded, find_commands)?);
            }
            Some(users)
        })
    }
}

fn take_user(input: &mut &[u8], find_commands: FindCommands) -> Option<User> {
    let name = take_slice(input)?;
    let mut user = User::created_at(name, take_varint(input)?);
    let inherits_password = take_varint(input)? != 0;
    for _ in 0..take_varint(input)? {
        user.apply(take_slice(input)?, find_commands).ok()?;
    }
    // The rules about passwords have cleared it.
    user.inherits_password = inherits_password;
    Some(user)
}

fn check_size(name: &[u8], rules: &[Bytes]) -> Result<(), UserError> {
    let bytes = name.len() + rules.iter().map(Bytes::len).sum::<usize>();
    if rules.len() > RULES_MAX || bytes > RULE_BYTES_MAX {
        return Err(UserError::TooManyRules);
    }
    Ok(())
}

/// Whether `ACL LIST`, which separates words by spaces, can show this text.
fn is_word(text: &[u8]) -> bool {
    !text.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0)
}
