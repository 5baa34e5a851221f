//! One user: passwords, limits and selectors, and the rules that change and list them.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use subtle::ConstantTimeEq;

use super::{DEFAULT_USER, FindCommands, KeyAccess, RuleError, Selector};
use crate::store::parse_amount;

/// SHA-256 in hexadecimal, as in Redis. A plain password never enters the log.
pub type PasswordHash = Bytes;

pub fn hash_password(password: &[u8]) -> PasswordHash {
    let hash = digest(&SHA256, password);
    hash.as_ref().iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

/// A resource that a rule such as `connections=10` limits for one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Per second and node.
    Requests,
    /// Of requests and replies, per second and node.
    Bytes,
    /// Per node.
    Connections,
    /// The bytes of all keys that the user may write.
    Memory,
}

impl Limit {
    /// In the order of the variants.
    pub const NAMES: [&str; 4] =
        ["requests-per-second", "bytes-per-second", "connections", "memory"];
    const ALL: [Limit; 4] = [Limit::Requests, Limit::Bytes, Limit::Connections, Limit::Memory];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns the text after `name=`, if the rule sets this limit.
    fn amount_in(self, rule: &[u8]) -> Option<&[u8]> {
        let (name, rest) = rule.split_at_checked(self.name().len())?;
        if name.eq_ignore_ascii_case(self.name().as_bytes()) {
            rest.strip_prefix(b"=")
        } else {
            None
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Passwords {
    /// `nopass`.
    Any,
    /// Invariant: no hash occurs twice.
    OneOf(Vec<PasswordHash>),
}

/// A user, as its rules describe it.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    pub name: Bytes,
    /// The version of the users that it was added to. Tells it from a deleted one of its name.
    pub created: u64,
    /// The password of the configuration file applies, until a rule changes the passwords.
    pub inherits_password: bool,
    is_enabled: bool,
    passwords: Passwords,
    /// By [`Limit`], as the rules give them: 0 for none.
    limits: [u64; Limit::ALL.len()],
    /// One selector must allow all of a command. Invariant: not empty; the first is the root
    /// selector, which rules outside parentheses change.
    selectors: Vec<Selector>,
    /// Invariant: whether the root selector allows everything. Saves the check of each command.
    is_unrestricted: bool,
}

impl User {
    /// Creates a disabled user without permissions.
    pub(super) fn new(name: &[u8]) -> Self {
        Self {
            name: Bytes::copy_from_slice(name),
            created: 0,
            inherits_password: false,
            is_enabled: false,
            passwords: Passwords::OneOf(Vec::new()),
            limits: [0; Limit::ALL.len()],
            selectors: vec![Selector::empty()],
            is_unrestricted: false,
        }
    }

    /// As [`User::new`], for a user that is added to this version of the users.
    pub(super) fn created_at(name: &[u8], version: u64) -> Self {
        Self { created: version, ..Self::new(name) }
    }

    /// Creates the default user of a new cluster: `on nopass ~* &* +@all`.
    pub(super) fn initial() -> Self {
        Self {
            inherits_password: true,
            is_enabled: true,
            passwords: Passwords::Any,
            selectors: vec![Selector::unrestricted()],
            is_unrestricted: true,
            ..Self::new(DEFAULT_USER)
        }
    }

    /// Returns this user with the passwords of the configuration file, which must be distinct.
    pub fn inheriting(&self, passwords: &[PasswordHash]) -> Self {
        Self { passwords: Passwords::OneOf(passwords.to_vec()), ..self.clone() }
    }

    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        find_commands: FindCommands,
    ) -> Result<(), RuleError> {
        for limit in Limit::ALL {
            if let Some(amount) = limit.amount_in(rule) {
                return self.set_limit(limit, amount);
            }
        }
        match &rule.to_ascii_lowercase()[..] {
            // RESTORE always validates its payload.
            b"" | b"sanitize-payload" | b"skip-sanitize-payload" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"nopass" => self.set_passwords(Passwords::Any),
            b"resetpass" => self.set_passwords(Passwords::OneOf(Vec::new())),
            b"reset" => *self = Self::created_at(&self.name, self.created),
            b"clearselectors" => self.selectors.truncate(1),
            _ => match rule {
                [b'#', hash @ ..] => self.add_password(hash)?,
                [b'!', hash @ ..] => self.remove_password(hash)?,
                [b'(', rules @ .., b')'] => self.add_selector(rules, find_commands)?,
                _ => self.selectors[0].apply(rule, find_commands)?,
            },
        }
        self.is_unrestricted = self.root_selector().is_unrestricted();
        Ok(())
    }

    fn set_limit(&mut self, limit: Limit, amount: &[u8]) -> Result<(), RuleError> {
        let amount = parse_amount(amount).filter(|amount| i64::try_from(*amount).is_ok());
        self.limits[limit as usize] = amount.ok_or(RuleError::InvalidLimit)?;
        Ok(())
    }

    fn add_selector(&mut self, rules: &[u8], find_commands: FindCommands) -> Result<(), RuleError> {
        let mut selector = Selector::empty();
        for rule in rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()) {
            selector.apply(rule, find_commands)?;
        }
        self.selectors.push(selector);
        Ok(())
    }

    fn set_passwords(&mut self, passwords: Passwords) {
        self.passwords = passwords;
        self.inherits_password = false;
    }

    fn add_password(&mut self, hash: &[u8]) -> Result<(), RuleError> {
        check_hash(hash)?;
        let mut hashes = self.take_hashes();
        if !hashes.iter().any(|known| known == hash) {
            hashes.push(Bytes::copy_from_slice(hash));
        }
        self.set_passwords(Passwords::OneOf(hashes));
        Ok(())
    }

    fn remove_password(&mut self, hash: &[u8]) -> Result<(), RuleError> {
        check_hash(hash)?;
        let index = self.password_hashes().iter().position(|known| known == hash);
        let index = index.ok_or(RuleError::UnknownPassword)?;
        let mut hashes = self.take_hashes();
        hashes.remove(index);
        self.set_passwords(Passwords::OneOf(hashes));
        Ok(())
    }

    fn take_hashes(&mut self) -> Vec<PasswordHash> {
        match &mut self.passwords {
            Passwords::Any => Vec::new(),
            Passwords::OneOf(hashes) => core::mem::take(hashes),
        }
    }

    /// Returns `None` if the user has no such limit.
    #[inline]
    pub fn limit(&self, limit: Limit) -> Option<u64> {
        Some(self.limits[limit as usize]).filter(|amount| *amount > 0)
    }

    /// Whether the user may run every command on every key and channel.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn needs_password(&self) -> bool {
        self.passwords != Passwords::Any
    }

    /// Compares in constant time. `None` is a client that has sent no `AUTH`.
    pub fn accepts(&self, guess: Option<&PasswordHash>) -> bool {
        let is_valid = match (&self.passwords, guess) {
            (Passwords::Any, _) => true,
            (Passwords::OneOf(_), None) => false,
            (Passwords::OneOf(hashes), Some(guess)) => {
                hashes.iter().any(|known| known[..].ct_eq(guess).into())
            }
        };
        self.is_enabled && is_valid
    }

    pub(crate) fn password_hashes(&self) -> &[PasswordHash] {
        match &self.passwords {
            Passwords::Any => &[],
            Passwords::OneOf(hashes) => hashes,
        }
    }

    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    pub(crate) fn root_selector(&self) -> &Selector {
        &self.selectors[0]
    }

    /// Returns the selectors that rules in parentheses have added.
    pub(crate) fn added_selectors(&self) -> &[Selector] {
        &self.selectors[1..]
    }

    /// Lists the globs of the keys that count against the limit on memory.
    pub(crate) fn writable_patterns(&self) -> Vec<Bytes> {
        let selectors = self.selectors.iter();
        selectors.flat_map(|selector| selector.key_patterns(KeyAccess::WRITE)).cloned().collect()
    }

    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        if !self.needs_password() {
            flags.push("nopass");
        }
        flags
    }

    pub(crate) fn limit_rules(&self) -> Vec<String> {
        let rule = |limit: Limit| Some(format!("{}={}", limit.name(), self.limit(limit)?));
        Limit::ALL.into_iter().filter_map(rule).collect()
    }

    /// Lists the rules that turn a new user into this one.
    pub fn rules(&self) -> Vec<Bytes> {
        let mut rules: Vec<Bytes> = self.flags().into_iter().map(Bytes::from).collect();
        for hash in self.password_hashes() {
            rules.push([b"#", &hash[..]].concat().into());
        }
        rules.extend(self.root_selector().rules());
        for selector in self.added_selectors() {
            rules.push([b"(", &selector.rules().join(&b' ')[..], b")"].concat().into());
        }
        rules.extend(self.limit_rules().into_iter().map(Bytes::from));
        rules
    }
}

fn check_hash(hash: &[u8]) -> Result<(), RuleError> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if hash.len() != 2 * SHA256_OUTPUT_LEN || !hash.iter().all(is_digit) {
        return Err(RuleError::InvalidPasswordHash);
    }
    Ok(())
}
