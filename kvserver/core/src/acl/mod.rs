//! Users and their permissions, with the rules of Redis's ACL.
//!
//! [`Users`] is replicated state. A connection checks its commands against the node's copy
//! (`resp/access.rs`); every replica checks the commands of scripts, and the limits on memory.

mod needs;
mod selector;
#[cfg(test)]
mod tests;
mod user;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

pub use needs::Denial;
pub use user::{Limit, PasswordHash, User, hash_password, join_selectors};

use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::command::prelude::*;

pub const DEFAULT_USER: &[u8] = b"default";
/// Each change sends all users to all nodes.
const USERS_MAX: usize = 1024;
const RULES_MAX: usize = 1024;
const RULE_BYTES_MAX: usize = 16 * 1024;

/// All users. Clones share them.
#[derive(Clone, Debug)]
pub struct Users {
    /// Counts the changes.
    pub version: u64,
    by_name: Arc<BTreeMap<Bytes, Arc<User>>>,
}

impl Default for Users {
    fn default() -> Self {
        let user = User::initial();
        Self { version: 0, by_name: Arc::new([(user.name.clone(), user.into())].into()) }
    }
}

impl Users {
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// An unknown user has no permissions.
    pub fn resolve(&self, name: &[u8]) -> Arc<User> {
        self.get(name).cloned().unwrap_or_else(|| User::new(name).into())
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Applies all rules to a user, or none. Creates the user if needed.
    pub fn set(&mut self, name: &[u8], rules: &[Bytes]) -> Parsed<()> {
        ensure!(selector::is_word(name), "ERR Usernames can't contain spaces or null characters");
        let fits = self.by_name.len() < USERS_MAX || self.get(name).is_some();
        ensure!(fits, "ERR a cluster has at most {USERS_MAX} users");
        let check_size = |rules: &[Bytes]| {
            let bytes = name.len() + rules.iter().map(Bytes::len).sum::<usize>();
            ensure!(
                rules.len() <= RULES_MAX && bytes <= RULE_BYTES_MAX,
                "ERR a user has at most {RULES_MAX} rules, of {RULE_BYTES_MAX} bytes together"
            );
            Ok(())
        };
        check_size(rules)?;
        let mut user = User::clone(&self.resolve(name));
        user.created = self.get(name).map_or(self.version, |known| known.created);
        for rule in rules {
            user.apply(rule).map_err(|cause| {
                error!("ERR Error in ACL SETUSER modifier '{}': {cause}", text(rule))
            })?;
        }
        check_size(&user.rules())?;
        self.insert(user);
        self.version += 1;
        Ok(())
    }

    pub fn insert(&mut self, user: User) {
        Arc::make_mut(&mut self.by_name).insert(user.name.clone(), user.into());
    }

    /// Returns whether the user existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let existed = Arc::make_mut(&mut self.by_name).remove(name).is_some();
        self.version += u64::from(existed);
        existed
    }

    /// Encodes the version, then for each user: the name, `created`, `inherits_password`, the
    /// number of rules, and the rules as `ACL LIST` shows them. Numbers and lengths are varints.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.version);
        for user in self.iter() {
            let rules = user.rules();
            put_bytes(&mut out, &user.name);
            put_varint(&mut out, user.created);
            put_varint(&mut out, user.inherits_password.into());
            put_varint(&mut out, rules.len() as u64);
            rules.iter().for_each(|rule| put_bytes(&mut out, rule));
        }
        out
    }

    pub fn decode(mut encoded: &[u8]) -> Option<Self> {
        offload_if(encoded.len() >= LONG_COST, || {
            let rest = &mut encoded;
            let mut users = Self { version: take_varint(rest)?, ..Self::default() };
            while !rest.is_empty() {
                let mut user = User::new(take_slice(rest)?);
                user.created = take_varint(rest)?;
                let inherits_password = take_varint(rest)? != 0;
                for _ in 0..take_varint(rest)? {
                    user.apply(take_slice(rest)?).ok()?;
                }
                user.inherits_password = inherits_password;
                users.insert(user);
            }
            Some(users)
        })
    }
}
