//! One user: passwords, limits and selectors, and the rules that change and describe them.

use ring::digest::{SHA256, digest};

use super::needs::{Denial, Need, READ, WRITE, for_each_need};
use super::selector::Selector;
use crate::command::prelude::*;
use crate::command::{Call, flag};
use crate::store::parse_amount;

/// SHA-256 in hexadecimal, as in Redis. A plain password never enters the log.
pub type PasswordHash = Bytes;

pub fn hash_password(password: &[u8]) -> PasswordHash {
    let hash = digest(&SHA256, password);
    hash.as_ref().iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Requests,
    Bytes,
    Connections,
    Memory,
}

impl Limit {
    pub const NAMES: [&str; 4] =
        ["requests-per-second", "bytes-per-second", "connections", "memory"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct User {
    pub name: Bytes,
    /// The version of the users that it was added to. Tells it from a deleted one of its name.
    pub created: u64,
    /// The password of the configuration file applies, until a rule changes the passwords.
    pub inherits_password: bool,
    is_enabled: bool,
    /// `None` accepts any password.
    passwords: Option<Vec<PasswordHash>>,
    limits: [u64; 4],
    /// The root selector is first. One selector must allow all of a command.
    selectors: Vec<Selector>,
    is_unrestricted: bool,
}

/// Joins the words of each `( … )` into one rule.
pub fn join_selectors(mut words: &[Bytes]) -> Parsed<Vec<Bytes>> {
    let mut rules = Vec::new();
    while let Some(first) = words.first() {
        let ends = |word: &Bytes| !first.starts_with(b"(") || word.ends_with(b")");
        let last = words.iter().position(ends).ok_or_else(|| {
            error!("ERR Unmatched parenthesis in acl selector starting at '{}'.", text(first))
        })?;
        rules.push(words[..=last].join(&b' ').into());
        words = &words[last + 1..];
    }
    Ok(rules)
}

impl User {
    /// Creates a disabled user without permissions.
    pub fn new(name: &[u8]) -> Self {
        Self {
            name: Bytes::copy_from_slice(name),
            created: 0,
            inherits_password: false,
            is_enabled: false,
            passwords: Some(Vec::new()),
            limits: [0; 4],
            selectors: vec![Selector::default()],
            is_unrestricted: false,
        }
    }

    /// Creates the default user of a new cluster.
    pub(super) fn initial() -> Self {
        let mut user = Self::new(super::DEFAULT_USER);
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            user.apply(rule.as_bytes()).expect("these rules are valid");
        }
        Self { inherits_password: true, ..user }
    }

    /// Returns this user with the password of the configuration file.
    pub fn inheriting(&self, password: &PasswordHash) -> Self {
        Self { passwords: Some(vec![password.clone()]), ..self.clone() }
    }

    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        let limit = Limit::NAMES.iter().enumerate().find_map(|(index, name)| {
            let (word, value) = rule.split_at_checked(name.len())?;
            Some((index, value.strip_prefix(b"=").filter(|_| is(word, name))?))
        });
        if let Some((index, value)) = limit {
            let value = parse_amount(value).filter(|value| i64::try_from(*value).is_ok());
            self.limits[index] =
                value.ok_or("A limit is a number such as 500 or 10mb; 0 for none")?;
            return Ok(());
        }
        match (&*keyword(rule), rule) {
            // RESTORE always validates its payload.
            (_, []) | ("SANITIZE-PAYLOAD" | "SKIP-SANITIZE-PAYLOAD", _) => {}
            (word @ ("ON" | "OFF"), _) => self.is_enabled = word == "ON",
            ("NOPASS", _) => (self.passwords, self.inherits_password) = (None, false),
            ("RESETPASS", _) => self.own_passwords().clear(),
            ("RESET", _) => *self = Self { created: self.created, ..Self::new(&self.name) },
            ("CLEARSELECTORS", _) => self.selectors.truncate(1),
            (_, [sign @ (b'#' | b'!'), hash @ ..]) => self.change_password(hash, *sign == b'#')?,
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::default();
                let mut rules = rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty());
                rules.try_for_each(|rule| selector.apply(rule))?;
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule)?,
        }
        self.is_unrestricted = self.selectors[0].is_unrestricted();
        Ok(())
    }

    fn own_passwords(&mut self) -> &mut Vec<PasswordHash> {
        self.inherits_password = false;
        self.passwords.get_or_insert_default()
    }

    fn change_password(&mut self, hash: &[u8], adds: bool) -> Result<(), &'static str> {
        if hash.len() != 64 || !hash.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        {
            return Err("The password hash must be exactly 64 characters and contain only \
                        lowercase hexadecimal characters");
        }
        let passwords = self.own_passwords();
        match (passwords.iter().position(|known| known == hash), adds) {
            (None, true) => passwords.push(Bytes::copy_from_slice(hash)),
            (Some(_), true) => {}
            (Some(at), false) => _ = passwords.remove(at),
            (None, false) => {
                return Err("The password you are trying to remove from the user does not exist");
            }
        }
        Ok(())
    }

    /// Returns 0 for no limit.
    pub fn limit(&self, limit: Limit) -> u64 {
        self.limits[limit as usize]
    }

    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    pub fn needs_password(&self) -> bool {
        self.passwords.is_some()
    }

    /// Compares in constant time. `None` is a client that has sent no `AUTH`.
    pub fn accepts(&self, guess: Option<&PasswordHash>) -> bool {
        let is_equal = |known: &Bytes| {
            guess.is_some_and(|guess| subtle::ConstantTimeEq::ct_eq(&known[..], guess).into())
        };
        self.is_enabled && self.passwords.as_ref().is_none_or(|all| all.iter().any(is_equal))
    }

    /// Checks a call and those within it.
    #[inline]
    pub fn permit(&self, call: &Call) -> Result<(), Denial> {
        if self.is_unrestricted || call.spec.has(flag::NO_AUTH) {
            return Ok(());
        }
        paced(call.all()).try_for_each(|call| self.permit_one(call))
    }

    /// Fails with the denial of the selector that allowed the most.
    #[inline(never)]
    fn permit_one(&self, call: &Call) -> Result<(), Denial> {
        let mut furthest = (0, Denial::Command(call.spec.name));
        for selector in self.selectors.iter().filter(|selector| selector.allows_command(call)) {
            let mut checked = 0;
            let result = for_each_need(call, &mut |need| {
                checked += 1;
                if selector.allows(need) { Ok(()) } else { Err(need.denial()) }
            });
            match result {
                Ok(()) => return Ok(()),
                Err(denial) if checked > furthest.0 => furthest = (checked, denial),
                Err(_) => {}
            }
        }
        Err(furthest.1)
    }

    fn allows(&self, need: Need) -> bool {
        self.selectors.iter().any(|selector| selector.allows(need))
    }

    pub fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.allows(Need::Channel { name, is_pattern })
    }

    pub fn may_read(&self, key: &[u8]) -> bool {
        self.allows(Need::Key(key, READ))
    }

    /// Lists the patterns of the keys that count against the limit on memory.
    pub fn writable_patterns(&self) -> Vec<Bytes> {
        self.selectors.iter().flat_map(|selector| selector.patterns(WRITE)).cloned().collect()
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let switch = if self.is_enabled { "on" } else { "off" };
        [switch].into_iter().chain(self.passwords.is_none().then_some("nopass"))
    }

    fn limit_rules(&self) -> impl Iterator<Item = String> {
        let limits = Limit::NAMES.iter().zip(self.limits).filter(|(_, value)| *value > 0);
        limits.map(|(name, value)| format!("{name}={value}"))
    }

    /// Lists the rules that turn a new user into this one.
    pub fn rules(&self) -> Vec<Bytes> {
        let mut rules: Vec<Bytes> = self.flags().map(Bytes::from).collect();
        rules.extend(self.passwords.iter().flatten().map(|hash| [b"#", &hash[..]].concat().into()));
        rules.extend(self.selectors[0].rules());
        for selector in &self.selectors[1..] {
            rules.push([b"(", &selector.rules().join(&b' ')[..], b")"].concat().into());
        }
        rules.extend(self.limit_rules().map(Bytes::from));
        rules
    }

    /// Returns the reply of `ACL GETUSER`.
    pub fn describe(&self) -> Frame {
        let selectors = self.selectors[1..].iter().map(|selector| Frame::fields(selector.fields()));
        let mut fields = vec![
            ("flags", Frame::Set(self.flags().map(Frame::from).collect())),
            ("passwords", Frame::bulks(self.passwords.iter().flatten())),
        ];
        fields.extend(self.selectors[0].fields());
        fields.push(("selectors", Frame::array(selectors)));
        if self.limits != [0; 4] {
            fields.push(("limits", Vec::from_iter(self.limit_rules()).join(" ").into()));
        }
        Frame::fields(fields)
    }
}
