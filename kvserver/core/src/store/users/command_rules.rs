//! The `+` and `-` rules of a selector, and the commands that they allow.
//!
//! Snapshots store the rules as text, so that a category covers the commands of later releases.
//! A rule is resolved to command numbers once, when it is applied.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::RuleError;

/// Every command's number is below this.
pub(crate) const COMMAND_NUMBERS: usize = 512;

/// The name that stands for every command.
const ALL: &str = "@all";

/// Looks up the name of a rule in the command table. The name is in lower case, and is not `@all`.
pub(crate) type FindCommands = fn(Sign, &str) -> Result<Commands, RuleError>;

/// The first character of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sign {
    Allow,
    Deny,
}

/// What the name of a rule stands for.
pub(crate) enum Commands {
    /// A category, or a command with its subcommands.
    Numbered(Vec<u16>),
    /// A command with one first argument, such as `select|0`. Only a `+` rule can name one.
    WithFirstArgument { number: u16, argument: String },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CommandRules {
    /// In lower case. Invariants: the first is `+@all` or `-@all`; applying them in order yields
    /// this same list, so a replica that loads a snapshot equals one that has applied the log.
    rules: Vec<String>,
    /// The result of the rules, by command number.
    is_allowed: Vec<bool>,
    /// Commands that are allowed only with this first argument.
    first_arguments: BTreeSet<(u16, String)>,
}

impl CommandRules {
    /// Returns the rules that allow or deny every command.
    pub(super) fn all(sign: Sign) -> Self {
        Self {
            rules: vec![rule_text(sign, ALL)],
            is_allowed: vec![sign == Sign::Allow; COMMAND_NUMBERS],
            first_arguments: BTreeSet::new(),
        }
    }

    pub(super) fn apply(
        &mut self,
        sign: Sign,
        name: &[u8],
        find_commands: FindCommands,
    ) -> Result<(), RuleError> {
        let name = str::from_utf8(name).map_err(|_| RuleError::UnknownCommand)?;
        let name = name.to_ascii_lowercase();
        if name == ALL {
            *self = Self::all(sign);
            return Ok(());
        }
        match find_commands(sign, &name)? {
            Commands::Numbered(numbers) => {
                for number in numbers {
                    self.is_allowed[usize::from(number)] = sign == Sign::Allow;
                    self.first_arguments.retain(|(other, _)| *other != number);
                }
            }
            Commands::WithFirstArgument { number, argument } => {
                if !self.is_allowed[usize::from(number)] {
                    self.first_arguments.insert((number, argument));
                }
            }
        }
        self.append(sign, &name);
        Ok(())
    }

    /// Adds a rule to the list, and drops those that have no effect any more.
    fn append(&mut self, sign: Sign, name: &str) {
        self.rules.retain(|rule| {
            let earlier = &rule[1..];
            let parent = earlier.split('|').next();
            earlier != name && parent != Some(name)
        });
        self.rules.push(rule_text(sign, name));
        // A rule that directly follows `@all` with the same sign changes nothing.
        while let [all, next, ..] = &self.rules[..]
            && all[..1] == next[..1]
        {
            self.rules.remove(1);
        }
        debug_assert!(self.rules[0].ends_with(ALL));
    }

    pub fn rules(&self) -> &[String] {
        &self.rules
    }

    pub(super) fn allows_all(&self) -> bool {
        self.rules == ["+@all"]
    }

    pub fn allows(&self, number: u16, first_argument: Option<&[u8]>) -> bool {
        let is_named = |(other, allowed): &(u16, String)| {
            *other == number
                && first_argument
                    .is_some_and(|first| first.eq_ignore_ascii_case(allowed.as_bytes()))
        };
        self.is_allowed[usize::from(number)] || self.first_arguments.iter().any(is_named)
    }
}

fn rule_text(sign: Sign, name: &str) -> String {
    match sign {
        Sign::Allow => format!("+{name}"),
        Sign::Deny => format!("-{name}"),
    }
}
