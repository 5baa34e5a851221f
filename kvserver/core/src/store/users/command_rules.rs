//! The `+` and `-` rules of a selector, and the commands that they allow.
//!
//! Snapshots store the rules as text, so that a category covers the commands of later releases.
//! A rule is resolved to command numbers once for each [`Edition`], when it is applied.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use squall_api::features::REDIS_8;

use super::RuleError;

/// Every command's number is below this.
pub(crate) const COMMAND_NUMBERS: usize = 640;

/// The name that stands for every command.
const ALL: &str = "@all";

/// Looks up the name of a rule in the command table. The name is in lower case, and is not `@all`.
pub(crate) type FindCommands = fn(Sign, &str, Edition) -> Result<Commands, RuleError>;

/// Which commands exist, and in which categories they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edition {
    /// For log entries below [`REDIS_8`]. It never changes.
    First,
    Redis8,
}

impl Edition {
    pub fn of_level(level: u32) -> Self {
        if level >= REDIS_8 { Self::Redis8 } else { Self::First }
    }
}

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
struct Rule {
    sign: Sign,
    /// In lower case.
    name: String,
}

impl Rule {
    /// Whether `earlier` has the same name, or names a subcommand or first argument of it.
    fn overrides(&self, earlier: &Rule) -> bool {
        earlier.name == self.name || earlier.name.split('|').next() == Some(&self.name)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CommandRules {
    /// Of the rule `@all`, which precedes the others.
    sign_of_all: Sign,
    /// Invariant: applying them in order yields this same list, so a replica that loads a snapshot
    /// equals one that has applied the log.
    rules: Vec<Rule>,
    /// The result of the rules, by [`Edition`].
    allowed: [Allowed; 2],
}

#[derive(Clone, Debug, PartialEq)]
struct Allowed {
    by_number: Vec<bool>,
    /// Commands that are allowed only with this first argument.
    first_arguments: BTreeSet<(u16, String)>,
}

impl Allowed {
    fn apply(&mut self, sign: Sign, commands: Commands) {
        match commands {
            Commands::Numbered(numbers) => {
                for number in numbers {
                    self.by_number[usize::from(number)] = sign == Sign::Allow;
                    self.first_arguments.retain(|(other, _)| *other != number);
                }
            }
            Commands::WithFirstArgument { number, argument } => {
                if !self.by_number[usize::from(number)] {
                    self.first_arguments.insert((number, argument));
                }
            }
        }
    }
}

impl CommandRules {
    /// Returns the rules that allow or deny every command. That includes the numbers of internal
    /// commands, which no client or script can name, and which are never checked.
    pub(super) fn all(sign: Sign) -> Self {
        let by_number = vec![sign == Sign::Allow; COMMAND_NUMBERS];
        let allowed = Allowed { by_number, first_arguments: BTreeSet::new() };
        Self { sign_of_all: sign, rules: Vec::new(), allowed: [allowed.clone(), allowed] }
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
        let commands = find_commands(sign, &name, Edition::Redis8)?;
        self.allowed[Edition::Redis8 as usize].apply(sign, commands);
        if let Ok(commands) = find_commands(sign, &name, Edition::First) {
            self.allowed[Edition::First as usize].apply(sign, commands);
        }
        self.append(Rule { sign, name });
        Ok(())
    }

    /// Adds a rule to the list, and drops those that have no effect any more.
    fn append(&mut self, rule: Rule) {
        self.rules.retain(|earlier| !rule.overrides(earlier));
        self.rules.push(rule);
        // A rule that directly follows `@all` with the same sign changes nothing.
        while self.rules.first().is_some_and(|first| first.sign == self.sign_of_all) {
            self.rules.remove(0);
        }
    }

    /// Returns the rules as text, from `+@all` or `-@all` on.
    pub fn rules(&self) -> Vec<String> {
        let mut texts = vec![rule_text(self.sign_of_all, ALL)];
        texts.extend(self.rules.iter().map(|rule| rule_text(rule.sign, &rule.name)));
        texts
    }

    pub(super) fn allows_all(&self) -> bool {
        self.sign_of_all == Sign::Allow && self.rules.is_empty()
    }

    pub fn allows(&self, edition: Edition, number: u16, first_argument: Option<&[u8]>) -> bool {
        let allowed = &self.allowed[edition as usize];
        let is_named = |(other, named): &(u16, String)| {
            *other == number
                && first_argument.is_some_and(|first| first.eq_ignore_ascii_case(named.as_bytes()))
        };
        allowed.by_number[usize::from(number)] || allowed.first_arguments.iter().any(is_named)
    }
}

fn rule_text(sign: Sign, name: &str) -> String {
    match sign {
        Sign::Allow => format!("+{name}"),
        Sign::Deny => format!("-{name}"),
    }
}
