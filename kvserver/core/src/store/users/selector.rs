//! A selector: commands, with the keys and channels that they may use. Owned by a user.

use alloc::vec::Vec;

use bytes::Bytes;

use super::command_rules::CommandRules;
use super::{FindCommands, RuleError, Sign, is_word};

/// What a pattern grants on its keys, or what a command does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    pub reads: bool,
    pub writes: bool,
}

impl KeyAccess {
    /// For a command that uses only a key's existence, type or size. Every pattern grants that.
    pub const METADATA: Self = Self { reads: false, writes: false };
    pub const READ: Self = Self { reads: true, writes: false };
    pub const WRITE: Self = Self { reads: false, writes: true };
    pub const READ_WRITE: Self = Self { reads: true, writes: true };

    pub fn union(self, other: Self) -> Self {
        Self { reads: self.reads || other.reads, writes: self.writes || other.writes }
    }

    fn includes(self, other: Self) -> bool {
        self.union(other) == self
    }

    /// Parses the letters between `%` and `~`.
    fn parse(letters: &[u8]) -> Result<Self, RuleError> {
        match &letters.to_ascii_uppercase()[..] {
            b"R" => Ok(Self::READ),
            b"W" => Ok(Self::WRITE),
            b"RW" | b"WR" => Ok(Self::READ_WRITE),
            _ => Err(RuleError::Syntax),
        }
    }

    /// Returns what precedes the pattern in a rule.
    fn rule_prefix(self) -> &'static [u8] {
        match self {
            Self::READ => b"%R~",
            Self::WRITE => b"%W~",
            _ => b"~",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
struct KeyPattern {
    glob: Bytes,
    /// Invariant: reads, writes, or both.
    access: KeyAccess,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selector {
    commands: CommandRules,
    /// Invariants: no glob occurs twice; `*` with both kinds of access occurs only alone.
    keys: Vec<KeyPattern>,
    /// Globs. Invariants: none occurs twice; `*` occurs only alone.
    channels: Vec<Bytes>,
}

impl Selector {
    /// Returns a selector that allows nothing.
    pub(super) fn empty() -> Self {
        Self { commands: CommandRules::all(Sign::Deny), keys: Vec::new(), channels: Vec::new() }
    }

    pub(super) fn unrestricted() -> Self {
        let mut selector = Self { commands: CommandRules::all(Sign::Allow), ..Self::empty() };
        selector.allow_all_keys();
        selector.allow_all_channels();
        selector
    }

    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        find_commands: FindCommands,
    ) -> Result<(), RuleError> {
        if !is_word(rule) {
            return Err(RuleError::Syntax);
        }
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => self.allow_all_keys(),
            b"resetkeys" => self.keys.clear(),
            b"allchannels" | b"&*" => self.allow_all_channels(),
            b"resetchannels" => self.channels.clear(),
            b"allcommands" => self.commands = CommandRules::all(Sign::Allow),
            b"nocommands" => self.commands = CommandRules::all(Sign::Deny),
            _ => return self.apply_prefixed(rule, find_commands),
        }
        Ok(())
    }

    /// Applies a rule whose first character gives its kind.
    fn apply_prefixed(
        &mut self,
        rule: &[u8],
        find_commands: FindCommands,
    ) -> Result<(), RuleError> {
        match rule {
            [b'+', name @ ..] => self.commands.apply(Sign::Allow, name, find_commands),
            [b'-', name @ ..] => self.commands.apply(Sign::Deny, name, find_commands),
            [b'~' | b'%', ..] if self.has_all_keys() => Err(RuleError::PatternAfterAllKeys),
            [b'~', glob @ ..] => {
                self.add_keys(glob, KeyAccess::READ_WRITE);
                Ok(())
            }
            [b'%', rest @ ..] => {
                let mut parts = rest.splitn(2, |byte| *byte == b'~');
                let access = KeyAccess::parse(parts.next().unwrap_or_default())?;
                self.add_keys(parts.next().unwrap_or_default(), access);
                Ok(())
            }
            [b'&', ..] if self.has_all_channels() => Err(RuleError::PatternAfterAllChannels),
            [b'&', glob @ ..] => {
                if !self.channels.iter().any(|known| known == glob) {
                    self.channels.push(Bytes::copy_from_slice(glob));
                }
                Ok(())
            }
            _ => Err(RuleError::Syntax),
        }
    }

    fn add_keys(&mut self, glob: &[u8], access: KeyAccess) {
        match self.keys.iter_mut().find(|known| known.glob == glob) {
            Some(known) => known.access = known.access.union(access),
            None => self.keys.push(KeyPattern { glob: Bytes::copy_from_slice(glob), access }),
        }
        // No pattern may follow `~*` when the rules are read again.
        if self.has_all_keys() {
            self.allow_all_keys();
        }
    }

    fn allow_all_keys(&mut self) {
        self.keys = vec![KeyPattern { glob: "*".into(), access: KeyAccess::READ_WRITE }];
    }

    fn allow_all_channels(&mut self) {
        self.channels = vec!["*".into()];
    }

    fn has_all_keys(&self) -> bool {
        self.key_patterns(KeyAccess::READ_WRITE).any(|glob| glob == "*")
    }

    fn has_all_channels(&self) -> bool {
        self.channels == ["*"]
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.commands.allows_all() && self.has_all_keys() && self.has_all_channels()
    }

    pub fn commands(&self) -> &CommandRules {
        &self.commands
    }

    /// Lists the globs that grant all of `access`.
    pub fn key_patterns(&self, access: KeyAccess) -> impl Iterator<Item = &Bytes> {
        let granting = self.keys.iter().filter(move |pattern| pattern.access.includes(access));
        granting.map(|pattern| &pattern.glob)
    }

    pub fn channel_patterns(&self) -> &[Bytes] {
        &self.channels
    }

    pub fn key_rules(&self) -> Vec<Bytes> {
        let rule = |pattern: &KeyPattern| [pattern.access.rule_prefix(), &pattern.glob].concat();
        self.keys.iter().map(rule).map(Bytes::from).collect()
    }

    pub fn channel_rules(&self) -> Vec<Bytes> {
        self.channels.iter().map(|glob| [b"&", &glob[..]].concat().into()).collect()
    }

    /// Lists the rules that turn an empty selector into this one.
    pub(super) fn rules(&self) -> Vec<Bytes> {
        let mut rules = self.key_rules();
        if !self.has_all_channels() {
            rules.push("resetchannels".into());
        }
        rules.extend(self.channel_rules());
        rules.extend(self.commands.rules().into_iter().map(Bytes::from));
        rules
    }
}
