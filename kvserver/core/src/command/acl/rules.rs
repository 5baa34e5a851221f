//! Rules as clients send and see them, and the lookup of the commands that a rule names.

use alloc::vec::Vec;

use squall_api::features::{LEVEL, MODULE_TYPES};

use crate::command::prelude::*;
use crate::command::{NUMBERS, Spec};
use crate::store::users::{
    COMMAND_NUMBERS, Commands, Edition, FindCommands, RuleError, Selector, Sign, User, UserError,
    Users,
};

const _: () = assert!(NUMBERS <= COMMAND_NUMBERS, "a selector needs a place for every command");

/// Applies all rules to a user, or none. Creates the user if needed.
///
/// # Errors
/// The reply of `ACL SETUSER`.
pub fn set_user(users: &mut Users, name: &[u8], rules: &[Bytes]) -> Parsed<()> {
    set_user_at(LEVEL, users, name, rules)
}

/// As [`set_user`], but a rule may name only what a feature level has.
pub(crate) fn set_user_at(
    level: u32,
    users: &mut Users,
    name: &[u8],
    rules: &[Bytes],
) -> Parsed<()> {
    let find: FindCommands = match Edition::of_level(level) {
        Edition::First => |sign, name, edition| {
            find_commands(sign, name, Edition::First)?;
            find_commands(sign, name, edition)
        },
        Edition::Redis8 if level < MODULE_TYPES => |sign, name, edition| {
            ensure!(!names_module(name), RuleError::UnknownCommand);
            find_commands(sign, name, edition)
        },
        Edition::Redis8 => find_commands,
    };
    users.set(name, rules, find).map_err(|error| match error {
        UserError::InvalidRule { rule, cause } => {
            error!("ERR Error in ACL SETUSER modifier '{}': {cause}", text(&rule))
        }
        error => error!("ERR {error}"),
    })
}

/// Whether a rule names a command or the category of JSON documents or Bloom filters.
fn names_module(name: &str) -> bool {
    let command = name.split('|').next().and_then(|word| Spec::named(word.as_bytes()));
    matches!(name, "@json" | "@bloom") || command.is_some_and(|spec| spec.group.module().is_some())
}

/// Decodes users from another node; `None` if they are damaged or have an invalid rule.
pub fn decode_users(encoded: &[u8]) -> Option<Users> {
    Users::decode(encoded, find_commands)
}

/// Joins the words of each `( … )` into one rule.
///
/// # Errors
/// The reply to a parenthesis that is not closed.
pub fn join_selectors(mut words: &[Bytes]) -> Parsed<Vec<Bytes>> {
    let mut rules = Vec::new();
    while let Some(first) = words.first() {
        let last = if first.starts_with(b"(") {
            words.iter().position(|word| word.ends_with(b")")).ok_or_else(|| {
                error!("ERR Unmatched parenthesis in acl selector starting at '{}'.", text(first))
            })?
        } else {
            0
        };
        let (rule, rest) = words.split_at(last + 1);
        rules.push(rule.join(&b' ').into());
        words = rest;
    }
    Ok(rules)
}

/// The store's [`FindCommands`].
pub(crate) fn find_commands(
    sign: Sign,
    name: &str,
    edition: Edition,
) -> Result<Commands, RuleError> {
    let numbers: Vec<u16> = if let Some(category) = name.strip_prefix('@') {
        let is_in_category = |spec: &&Spec| spec.categories_in(edition).any(|own| own == category);
        Spec::all()
            .filter(|spec| exists(spec, edition))
            .filter(is_in_category)
            .map(|spec| spec.number)
            .collect()
    } else if let Some(spec) = find_spec(name, edition) {
        spec.family().map(|spec| spec.number).collect()
    } else {
        Vec::new()
    };
    if !numbers.is_empty() {
        return Ok(Commands::Numbered(numbers));
    }
    match name.rsplit_once('|') {
        Some((command, argument)) if sign == Sign::Allow => {
            with_first_argument(command, argument, edition)
        }
        _ => Err(RuleError::UnknownCommand),
    }
}

fn exists(spec: &Spec, edition: Edition) -> bool {
    edition == Edition::Redis8 || Edition::of_level(spec.level) == Edition::First
}

fn find_spec(name: &str, edition: Edition) -> Option<&'static Spec> {
    Spec::with_full_name(name.as_bytes()).filter(|spec| exists(spec, edition))
}

fn with_first_argument(
    command: &str,
    argument: &str,
    edition: Edition,
) -> Result<Commands, RuleError> {
    let spec = find_spec(command, edition).ok_or(RuleError::UnknownCommand)?;
    if command.contains('|') {
        return Err(RuleError::ArgumentOfSubcommand);
    }
    // In Redis, DEBUG has arguments and no subcommands, so rules may name any.
    ensure!(spec.subcommands.is_empty() || command == "debug", RuleError::UnknownCommand);
    ensure!(!argument.is_empty(), RuleError::Syntax);
    Ok(Commands::WithFirstArgument { number: spec.number, argument: argument.into() })
}

/// Returns the reply of `ACL GETUSER`.
pub fn describe_user(user: &User) -> Frame {
    let mut fields = vec![
        ("flags", Frame::Set(user.flags().into_iter().map(Frame::from).collect())),
        ("passwords", Frame::bulks(user.password_hashes())),
    ];
    fields.extend(selector_fields(user.root_selector()));
    let selectors = user.added_selectors().iter().map(selector_fields).map(Frame::fields);
    fields.push(("selectors", Frame::array(selectors)));
    let limits = user.limit_rules();
    if !limits.is_empty() {
        fields.push(("limits", limits.join(" ").into()));
    }
    Frame::fields(fields)
}

fn selector_fields(selector: &Selector) -> [(&'static str, Frame); 3] {
    [
        ("commands", selector.commands().rules().join(" ").into()),
        ("keys", Frame::bulk(selector.key_rules().join(&b' '))),
        ("channels", Frame::bulk(selector.channel_rules().join(&b' '))),
    ]
}
