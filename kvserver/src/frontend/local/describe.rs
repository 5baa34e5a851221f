//! `COMMAND`, `ACL CAT` and every `HELP`: the command table, for clients.

use std::collections::BTreeSet;
use std::iter::Peekable;

use squall_kvserver_core::command::{KeySpec, Search, table};

use super::prelude::*;

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Frame {
    Frame::Set(words.into_iter().map(|word| Frame::Status(word.to_owned().into())).collect())
}

pub fn help(_: &mut Connection, args: &[Bytes]) -> Outcome {
    let parent = Spec::of(&args[..1])?;
    let lines = parent.subcommands.iter().flat_map(|child| {
        let usage =
            format!("{} {}", child.name[parent.name.len() + 1..].to_uppercase(), child.syntax);
        [usage.trim_end().to_owned(), format!("    {}", child.summary)]
    });
    let title = format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        parent.name.to_uppercase()
    );
    Ok(Frame::array([title].into_iter().chain(lines).map(|line| Frame::Status(line.into()))))
}

pub fn count(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(table().len().into())
}

fn names(is_wanted: impl Fn(&Spec) -> bool) -> Frame {
    Frame::bulks(Spec::all().filter(|spec| is_wanted(spec)).map(|spec| spec.name))
}

fn in_category(category: &[u8]) -> Frame {
    names(|spec| spec.categories().any(|own| is(category, own)))
}

pub fn list(_: &mut Connection, args: &[Bytes]) -> Outcome {
    let [option, filter, value] = &args[2..] else {
        return Options(&args[2..]).end().map(|()| names(|_| true));
    };
    let pattern = text(value).to_ascii_lowercase();
    match (&*keyword(option), &*keyword(filter)) {
        ("FILTERBY", "MODULE") => Ok(Frame::EMPTY),
        ("FILTERBY", "ACLCAT") => Ok(in_category(value)),
        ("FILTERBY", "PATTERN") => {
            Ok(names(|spec| glob::matches(pattern.as_bytes(), spec.name.as_bytes())))
        }
        _ => Err(SYNTAX_ERROR),
    }
}

pub fn categories(_: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 3, "ERR unknown subcommand or wrong number of arguments for 'CAT'");
    let all: BTreeSet<&str> = Spec::all().flat_map(Spec::categories).collect();
    let Some(category) = args.get(2) else { return Ok(Frame::bulks(all)) };
    ensure!(
        all.iter().any(|known| is(category, known)),
        error!("ERR Unknown category '{}'", text(category))
    );
    Ok(in_category(category))
}

/// Returns the commands that the arguments name, or all.
fn named(args: &[Bytes]) -> Parsed<Vec<Option<&'static Spec>>> {
    ensure!(args.len() <= 1024, "ERR at most 1022 commands can be described in one request");
    Ok(match args {
        [_, _, _, ..] => args[2..].iter().map(|name| Spec::with_full_name(name)).collect(),
        _ => table().iter().map(Some).collect(),
    })
}

pub fn info(_: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(Frame::array(named(args)?.into_iter().map(|spec| spec.map(describe))))
}

fn describe(spec: &Spec) -> Frame {
    let has_movable_keys = spec
        .keys
        .iter()
        .any(|keys| !matches!(keys.search, Search::Range { .. }) || spec.has(flag::ALL_KEYS));
    let flags = flag::NAMES.iter().filter(|(flag, _)| spec.has(*flag)).map(|(_, name)| *name);
    let flags = words(flags.chain(has_movable_keys.then_some("movablekeys")));
    let (first, last, step) = spec.key_range();
    let categories = Frame::Set(
        spec.categories().map(|name| Frame::Status(format!("@{name}").into())).collect(),
    );
    let keys = Frame::Set(spec.keys.iter().map(describe_keys).collect());
    let subcommands = spec.subcommands.iter().map(describe);
    let subcommands =
        if spec.subcommands.is_empty() { words([]) } else { Frame::array(subcommands) };
    let (arity, tips) = (i64::from(spec.arity), words([]));
    array![spec.name, arity, flags, first, last, step, categories, tips, keys, subcommands]
}

fn describe_keys(&KeySpec { start, search, access }: &KeySpec) -> Frame {
    let typed = |name: &str, spec: &[(&str, Frame)]| {
        Frame::fields([("type", name.into()), ("spec", Frame::fields(spec.to_vec()))])
    };
    let index = typed("index", &[("index", start.into())]);
    let after =
        |word: &str| typed("keyword", &[("keyword", word.into()), ("startfrom", start.into())]);
    let numbers =
        |name, spec: [(&str, i64); 3]| typed(name, &spec.map(|(name, at)| (name, at.into())));
    let range = |last, step, limit| {
        numbers("range", [("lastkey", last), ("keystep", step), ("limit", limit)])
    };
    let (begin, find) = match search {
        Search::Range { last, step } => {
            (index, range(if last < 0 { last } else { last - start as i64 }, step as i64, 0))
        }
        Search::Counted => {
            (index, numbers("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]))
        }
        Search::After(word) => (after(word), range(0, 1, 0)),
        Search::Migrate => (index, range(0, 1, 0)),
        Search::Streams => (after("STREAMS"), range(-1, 1, 2)),
    };
    let flags = words(access.split(' '));
    Frame::fields([("flags", flags), ("begin_search", begin), ("find_keys", find)])
}

pub fn getkeys(_: &mut Connection, args: &[Bytes], with_flags: bool) -> Outcome {
    let args = &args[2..];
    let spec = Spec::of(args).map_err(|_| Frame::error("ERR Invalid command specified"))?;
    ensure!(
        spec.keys.iter().any(|keys| keys.access != "not_key"),
        "ERR The command has no key arguments"
    );
    ensure!(
        spec.check_arity(args.len()).is_ok(),
        "ERR Invalid number of arguments specified for command"
    );
    let only_overwrites =
        spec.has(flag::GET_OPTION) && !args[3..].iter().any(|option| is(option, "GET"));
    let keys = spec.keys.iter().flat_map(|keys| {
        let access = if only_overwrites { "OW update" } else { keys.access };
        keys.positions(args).map(move |at| {
            if with_flags {
                array![&args[at], words(access.split(' '))]
            } else {
                Frame::from(&args[at])
            }
        })
    });
    let keys = Frame::array(paced(keys));
    ensure!(
        keys != Frame::EMPTY || spec.has(flag::LUA),
        "ERR Invalid arguments specified for command"
    );
    Ok(keys)
}

pub fn docs(_: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(Frame::fields(named(args)?.into_iter().flatten().map(document)))
}

fn document(spec: &Spec) -> (&str, Frame) {
    let mut fields = vec![
        ("summary", spec.summary.into()),
        ("since", "7.0.0".into()),
        ("group", spec.group.name().into()),
    ];
    if !spec.syntax.is_empty() {
        let spaced =
            ["[", "]", "<", ">", "|"].iter().fold(spec.syntax.to_owned(), |syntax, sign| {
                syntax.replace(sign, &format!(" {sign} "))
            });
        fields
            .push(("arguments", Frame::array(sequence(&mut spaced.split_whitespace().peekable()))));
    }
    if !spec.subcommands.is_empty() {
        fields.push(("subcommands", Frame::fields(spec.subcommands.iter().map(document))));
    }
    (spec.name, Frame::fields(fields))
}

/// A part of a command's syntax. `[…]` is optional, `<…>` groups, `|` separates alternatives, and
/// `...` repeats the word before it, or the brackets that it ends.
#[derive(Default)]
struct Argument<'a> {
    name: &'a str,
    kind: &'a str,
    flags: Vec<&'a str>,
    parts: Vec<Argument<'a>>,
}

type Tokens<'a> = Peekable<std::str::SplitWhitespace<'a>>;

fn sequence<'a>(tokens: &mut Tokens<'a>) -> Vec<Argument<'a>> {
    let group = |kind, parts: Vec<Argument<'a>>| match <[_; 1]>::try_from(parts) {
        Ok([only]) => only,
        Err(parts) => Argument { name: kind, kind, parts, flags: Vec::new() },
    };
    let mut parts = Vec::new();
    while let Some(token) = tokens.next_if(|token| !["]", ">", "|", "..."].contains(token)) {
        let mut argument = match token {
            "[" | "<" => {
                let mut choices = vec![group("block", sequence(tokens))];
                choices.extend(std::iter::from_fn(|| {
                    tokens.next_if_eq(&"|").map(|_| group("block", sequence(tokens)))
                }));
                let mut argument = group("oneof", choices);
                argument.flags.extend(tokens.next_if_eq(&"...").map(|_| "multiple"));
                argument.flags.extend(tokens.next().filter(|end| *end == "]").map(|_| "optional"));
                argument
            }
            "key" => Argument { name: token, kind: "key", ..Argument::default() },
            name if name.contains(char::is_lowercase) => {
                Argument { name, kind: "string", ..Argument::default() }
            }
            name => Argument { name, kind: "pure-token", ..Argument::default() },
        };
        if tokens.clone().nth(1) != Some("]") {
            argument.flags.extend(tokens.next_if_eq(&"...").map(|_| "multiple"));
        }
        parts.push(argument);
    }
    parts
}

impl From<Argument<'_>> for Frame {
    fn from(Argument { name, kind, flags, parts }: Argument) -> Frame {
        let mut fields = vec![("name", name.to_lowercase().into()), ("type", kind.into())];
        fields.extend((kind == "pure-token").then(|| ("token", name.into())));
        fields.extend((!flags.is_empty()).then(|| ("flags", words(flags))));
        fields.extend((!parts.is_empty()).then(|| ("arguments", Frame::array(parts))));
        Frame::fields(fields)
    }
}
