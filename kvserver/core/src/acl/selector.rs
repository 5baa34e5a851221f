//! A selector: commands, with the keys and channels that they may use. Owned by a user.

use alloc::collections::BTreeSet;

use super::needs::{Need, READ, WRITE};
use crate::command::prelude::*;
use crate::command::{Call, NUMBERS, Spec};

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Selector {
    /// The first is `+@all` or `-@all`. Kept as text, so that categories cover later commands.
    command_rules: Vec<String>,
    /// The result of these rules, by command number.
    commands: Vec<bool>,
    /// Commands that are allowed only with this first argument, such as `select|0`.
    first_arguments: BTreeSet<(u16, String)>,
    /// Patterns, with `READ` and `WRITE`.
    keys: Vec<(Bytes, u8)>,
    channels: Vec<Bytes>,
}

impl Default for Selector {
    fn default() -> Self {
        let (command_rules, commands) = (vec!["-@all".into()], vec![false; NUMBERS]);
        let (first_arguments, keys, channels) = Default::default();
        Self { command_rules, commands, first_arguments, keys, channels }
    }
}

pub(super) fn is_word(text: &[u8]) -> bool {
    !text.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0)
}

impl Selector {
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        ensure!(is_word(rule), SYNTAX);
        match (&*keyword(rule), rule) {
            ("ALLKEYS" | "~*", _) => self.keys = vec![("*".into(), READ | WRITE)],
            ("RESETKEYS", _) => self.keys.clear(),
            ("ALLCHANNELS" | "&*", _) => self.channels = vec!["*".into()],
            ("RESETCHANNELS", _) => self.channels.clear(),
            ("ALLCOMMANDS", _) => self.apply(b"+@all")?,
            ("NOCOMMANDS", _) => self.apply(b"-@all")?,
            (_, [b'+' | b'-', ..]) => {
                self.change_commands(str::from_utf8(rule).map_err(|_| UNKNOWN)?)?
            }
            (_, [b'~', pattern @ ..]) => self.add_keys(b"RW", pattern)?,
            (_, [b'%', rest @ ..]) => {
                let mut parts = rest.splitn(2, |byte| *byte == b'~');
                self.add_keys(parts.next().unwrap_or_default(), parts.next().unwrap_or_default())?
            }
            (_, [b'&', ..]) if self.channels == ["*"] => {
                return Err("Adding a pattern after the * pattern (or the 'allchannels' flag) is \
                            not valid: use 'resetchannels' first");
            }
            (_, [b'&', pattern @ ..]) if self.channels.iter().any(|known| known == pattern) => {}
            (_, [b'&', pattern @ ..]) => self.channels.push(Bytes::copy_from_slice(pattern)),
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn has_all_keys(&self) -> bool {
        self.patterns(READ | WRITE).any(|pattern| pattern == "*")
    }

    fn add_keys(&mut self, letters: &[u8], pattern: &[u8]) -> Result<(), &'static str> {
        if self.has_all_keys() {
            return Err("Adding a pattern after the * pattern (or the 'allkeys' flag) is not \
                        valid: use 'resetkeys' first");
        }
        let access = match &*keyword(letters) {
            "R" => READ,
            "W" => WRITE,
            "RW" | "WR" => READ | WRITE,
            _ => return Err(SYNTAX),
        };
        match self.keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, granted)) => *granted |= access,
            None => self.keys.push((Bytes::copy_from_slice(pattern), access)),
        }
        // No pattern may follow `~*` when the rules are read again.
        if self.has_all_keys() { self.apply(b"~*") } else { Ok(()) }
    }

    fn change_commands(&mut self, rule: &str) -> Result<(), &'static str> {
        let rule = rule.to_ascii_lowercase();
        let (allows, name) = (rule.starts_with('+'), &rule[1..]);
        let specs: Vec<&Spec> = match name.strip_prefix('@') {
            Some("all") => Spec::all().collect(),
            Some(wanted) => {
                Spec::all().filter(|spec| spec.categories().any(|own| own == wanted)).collect()
            }
            None => {
                Spec::with_full_name(name.as_bytes()).into_iter().flat_map(Spec::family).collect()
            }
        };

        if specs.is_empty() {
            self.add_first_argument(name.rsplit_once('|').filter(|_| allows).ok_or(UNKNOWN)?)?;
        }
        for spec in specs {
            self.commands[usize::from(spec.number)] = allows;
            self.first_arguments.retain(|(number, _)| *number != spec.number);
        }
        let is_overridden = |old: &str| old == name || old.split('|').next() == Some(name);
        self.command_rules.retain(|old| name != "@all" && !is_overridden(&old[1..]));
        self.command_rules.push(rule);
        // The list must be one that its own replay produces: snapshots store it.
        while matches!(&self.command_rules[..], [all, next, ..] if all[..1] == next[..1]) {
            self.command_rules.remove(1);
        }
        Ok(())
    }

    fn add_first_argument(&mut self, (name, argument): (&str, &str)) -> Result<(), &'static str> {
        let spec = Spec::with_full_name(name.as_bytes()).ok_or(UNKNOWN)?;
        if spec.name != spec.word {
            return Err("Allowing first-arg of a subcommand is not supported");
        }
        // In Redis, DEBUG has arguments and no subcommands.
        ensure!(spec.subcommands.is_empty() || name == "debug", UNKNOWN);
        ensure!(!argument.is_empty(), SYNTAX);
        if !self.commands[usize::from(spec.number)] {
            self.first_arguments.insert((spec.number, argument.to_owned()));
        }
        Ok(())
    }

    pub fn is_unrestricted(&self) -> bool {
        self.command_rules == ["+@all"] && self.has_all_keys() && self.channels == ["*"]
    }

    pub fn allows_command(&self, call: &Call) -> bool {
        let is_named = |(number, word): &(u16, String)| {
            *number == call.spec.number && call.args.get(1).is_some_and(|first| is(first, word))
        };
        self.commands[usize::from(call.spec.number)] || self.first_arguments.iter().any(is_named)
    }

    /// Lists the key patterns that grant all of `access`.
    pub fn patterns(&self, access: u8) -> impl Iterator<Item = &Bytes> {
        let granting = self.keys.iter().filter(move |(_, granted)| granted & access == access);
        granting.map(|(pattern, _)| pattern)
    }

    pub fn allows(&self, need: Need) -> bool {
        let matches = |pattern: &Bytes, name| pattern == "*" || glob_matches(pattern, name);
        match need {
            Need::Key(key, access) => self.patterns(access).any(|pattern| matches(pattern, key)),
            // Only a literal start and one `*` surely cover all keys with a prefix.
            Need::Prefix(prefix) => self
                .patterns(READ)
                .filter_map(|pattern| pattern.strip_suffix(b"*"))
                .filter(|start| !start.iter().any(|byte| b"*?[\\".contains(byte)))
                .any(|start| prefix.starts_with(start)),
            Need::SortOption(_) => self.allows(Need::Prefix(b"")),
            Need::Channel { name, is_pattern: true } => {
                self.channels.iter().any(|pattern| pattern == "*" || pattern == name)
            }
            Need::Channel { name, .. } => self.channels.iter().any(|own| matches(own, name)),
        }
    }

    fn key_rules(&self) -> Vec<Bytes> {
        let sign = |access: u8| ["", "%R~", "%W~", "~"][usize::from(access)].as_bytes();
        self.keys.iter().map(|(pattern, access)| [sign(*access), pattern].concat().into()).collect()
    }

    fn channel_rules(&self) -> Vec<Bytes> {
        self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat().into()).collect()
    }

    pub fn rules(&self) -> Vec<Bytes> {
        let mut rules = self.key_rules();
        rules.extend((self.channels != ["*"]).then(|| "resetchannels".into()));
        rules.extend(self.channel_rules());
        rules.extend(self.command_rules.iter().cloned().map(Bytes::from));
        rules
    }

    pub fn fields(&self) -> [(&'static str, Frame); 3] {
        [
            ("commands", self.command_rules.join(" ").into()),
            ("keys", Frame::bulk(self.key_rules().join(&b' '))),
            ("channels", Frame::bulk(self.channel_rules().join(&b' '))),
        ]
    }
}
