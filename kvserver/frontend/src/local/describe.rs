//! `COMMAND`, `ACL CAT` and every `HELP`: the command table, for clients.

use std::collections::BTreeSet;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Outcome, Parsed, SYNTAX_ERROR, ensure, is, keyword, text,
};
use squall_kvserver_core::command::{KeySpec, Search, Spec, flag, table};
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, array, error, glob};

use super::{status_set, syntax};

/// Bounds the reply, since a name may be repeated.
const DESCRIBED_COMMANDS_MAX: usize = 1022;
/// The access of an argument that is placed like a key but is none, such as a shard channel.
const NOT_A_KEY: &str = "not_key";

/// `command HELP`, for each command that has subcommands.
pub fn help(args: &[Bytes]) -> Outcome {
    let parent = Spec::of(&args[..1])?;
    let parent_name = parent.name.to_uppercase();
    let mut lines =
        vec![format!("{parent_name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    for child in parent.subcommands {
        // Its full name is `parent|child`.
        let name = child.name[parent.name.len() + 1..].to_uppercase();
        lines.push(format!("{name} {}", child.syntax).trim_end().to_owned());
        lines.push(format!("    {}", child.summary));
    }
    Ok(Frame::array(lines.into_iter().map(|line| Frame::Status(line.into()))))
}

/// `COMMAND COUNT`
pub fn count() -> Outcome {
    Ok(table().len().into())
}

fn names_where(is_wanted: impl Fn(&Spec) -> bool) -> Frame {
    Frame::bulks(Spec::all().filter(|spec| is_wanted(spec)).map(|spec| spec.name))
}

fn names_in_category(category: &[u8]) -> Frame {
    names_where(|spec| spec.categories().any(|own| is(category, own)))
}

/// `COMMAND LIST [FILTERBY MODULE name | FILTERBY ACLCAT category | FILTERBY PATTERN pattern]`
pub fn list(args: &[Bytes]) -> Outcome {
    match &args[2..] {
        [] => Ok(names_where(|_| true)),
        [option, filter, value] if is(option, "FILTERBY") => match &*keyword(filter) {
            "MODULE" => Ok(names_where(|spec| spec.group.module().is_some_and(|it| value == it))),
            "ACLCAT" => Ok(names_in_category(value)),
            "PATTERN" => {
                let pattern = text(value).to_ascii_lowercase();
                Ok(names_where(|spec| glob::matches(pattern.as_bytes(), spec.name.as_bytes())))
            }
            _ => Err(SYNTAX_ERROR),
        },
        _ => Err(SYNTAX_ERROR),
    }
}

/// `ACL CAT [category]`
pub fn categories(args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 3, super::too_many_arguments(args));
    let all: BTreeSet<&str> = Spec::all().flat_map(Spec::categories).collect();
    let Some(category) = args.get(2) else { return Ok(Frame::bulks(all)) };
    ensure!(
        all.iter().any(|known| is(category, known)),
        error!("ERR Unknown category '{}'", text(category))
    );
    Ok(names_in_category(category))
}

/// Returns the commands that the arguments after the subcommand name, or all. An unknown name
/// gives `None`.
fn named_or_all(args: &[Bytes]) -> Parsed<Vec<Option<&'static Spec>>> {
    let names = args.get(2..).unwrap_or_default();
    ensure!(
        names.len() <= DESCRIBED_COMMANDS_MAX,
        "ERR at most {DESCRIBED_COMMANDS_MAX} commands can be described in one request"
    );
    if names.is_empty() {
        return Ok(table().iter().map(Some).collect());
    }
    Ok(names.iter().map(|name| Spec::with_full_name(name)).collect())
}

/// `COMMAND` and `COMMAND INFO [name...]`
pub fn info(args: &[Bytes]) -> Outcome {
    Ok(Frame::array(named_or_all(args)?.into_iter().map(|spec| spec.map(describe))))
}

fn describe(spec: &Spec) -> Frame {
    let arity = i64::from(spec.arity);
    let flags = status_set(flag_names(spec));
    let (first, last, step) = spec.key_range();
    let categories = status_set(spec.categories().map(|name| format!("@{name}")));
    let tips = Frame::Set(Vec::new());
    let keys = Frame::Set(spec.keys.iter().map(describe_key_spec).collect());
    let subcommands = match spec.subcommands {
        // Redis sends a set if there are none.
        [] => Frame::Set(Vec::new()),
        subcommands => Frame::array(subcommands.iter().map(describe)),
    };
    array![spec.name, arity, flags, first, last, step, categories, tips, keys, subcommands]
}

fn flag_names(spec: &Spec) -> Vec<&'static str> {
    let own = flag::NAMES.iter().filter(|(flag, _)| spec.has(*flag));
    let mut names: Vec<_> = own.map(|(_, name)| *name).collect();
    // Whether a client needs more than first, last and step to find the keys.
    let is_movable =
        |keys: &KeySpec| !matches!(keys.search, Search::Range { .. }) || spec.has(flag::ALL_KEYS);
    if spec.keys.iter().any(is_movable) {
        names.push("movablekeys");
    }
    names
}

/// Returns a key specification of Redis 7: where the search for keys begins, and how it continues.
fn describe_key_spec(keys: &KeySpec) -> Frame {
    Frame::fields([
        ("flags", status_set(keys.access.split(' '))),
        ("begin_search", begin_search(keys)),
        ("find_keys", find_keys(keys)),
    ])
}

fn begin_search(keys: &KeySpec) -> Frame {
    let after = |word: &str| {
        search_step("keyword", [("keyword", word.into()), ("startfrom", keys.start.into())])
    };
    match keys.search {
        Search::After(word) => after(word),
        Search::Streams => after("STREAMS"),
        Search::Range { .. } | Search::Counted | Search::CountedPairs | Search::Migrate => {
            search_step("index", [("index", keys.start.into())])
        }
    }
}

/// Its positions are relative to where the search begins, except that negative ones count from the
/// end.
fn find_keys(keys: &KeySpec) -> Frame {
    let numbers = |name, spec: [(&str, i64); 3]| {
        search_step(name, spec.map(|(field, number)| (field, number.into())))
    };
    match keys.search {
        Search::Range { last, step } => {
            let last = if last < 0 { last } else { last - keys.start as i64 };
            numbers("range", [("lastkey", last), ("keystep", step as i64), ("limit", 0)])
        }
        Search::Counted => numbers("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]),
        Search::CountedPairs => {
            numbers("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 2)])
        }
        Search::After(_) | Search::Migrate => {
            numbers("range", [("lastkey", 0), ("keystep", 1), ("limit", 0)])
        }
        // The limit is a divisor: half of the remaining arguments are keys.
        Search::Streams => numbers("range", [("lastkey", -1), ("keystep", 1), ("limit", 2)]),
    }
}

fn search_step<'a>(name: &str, spec: impl IntoIterator<Item = (&'a str, Frame)>) -> Frame {
    Frame::fields([("type", name.into()), ("spec", Frame::fields(spec))])
}

/// `COMMAND GETKEYS command [argument...]`
pub fn getkeys(args: &[Bytes]) -> Outcome {
    list_keys(&args[2..], |key, _access| key.into())
}

/// `COMMAND GETKEYSANDFLAGS command [argument...]`
pub fn getkeysandflags(args: &[Bytes]) -> Outcome {
    list_keys(&args[2..], |key, access| array![key, status_set(access.split(' '))])
}

/// Returns the keys of `command`, each as `describe` shows it with its access flags.
fn list_keys(command: &[Bytes], describe: fn(&Bytes, &str) -> Frame) -> Outcome {
    let spec = Spec::of(command).map_err(|_| Frame::error("ERR Invalid command specified"))?;
    ensure!(
        spec.keys.iter().any(|keys| keys.access != NOT_A_KEY),
        "ERR The command has no key arguments"
    );
    ensure!(
        spec.check_arity(command.len()).is_ok(),
        "ERR Invalid number of arguments specified for command"
    );
    let narrowed = narrowed_access(spec, command);
    let keys = spec.keys.iter().flat_map(|keys| {
        let access = narrowed.unwrap_or(keys.access);
        keys.positions(command).map(move |at| describe(&command[at], access))
    });
    let keys: Vec<Frame> = paced(keys).collect();
    // Only a script may have none.
    ensure!(!keys.is_empty() || spec.has(flag::LUA), "ERR Invalid arguments specified for command");
    Ok(Frame::Array(keys))
}

/// Returns the access of a command that does less without its options.
fn narrowed_access(spec: &Spec, command: &[Bytes]) -> Option<&'static str> {
    if spec.name == "delex" {
        return (command.len() == 2).then_some("RM delete");
    }
    // The options of `SET` follow its key and value.
    let has = |words: &[&str]| command[3..].iter().any(|word| words.contains(&&*keyword(word)));
    if !spec.has(flag::GET_OPTION) || has(&["GET"]) {
        return None;
    }
    Some(if has(&["IFEQ", "IFNE", "IFDEQ", "IFDNE"]) { "RW update" } else { "OW update" })
}

/// `COMMAND DOCS [name...]`
pub fn docs(args: &[Bytes]) -> Outcome {
    Ok(Frame::fields(named_or_all(args)?.into_iter().flatten().map(document)))
}

/// Returns a command's name and documentation.
fn document(spec: &Spec) -> (&str, Frame) {
    let mut fields = vec![
        ("summary", spec.summary.into()),
        ("since", "7.0.0".into()),
        ("group", spec.group.module().map_or(spec.group.name(), |_| "module").into()),
    ];
    fields.extend(spec.group.module().map(|module| ("module", module.into())));
    if !spec.syntax.is_empty() {
        fields.push(("arguments", syntax::describe_arguments(spec.syntax)));
    }
    if !spec.subcommands.is_empty() {
        fields.push(("subcommands", Frame::fields(spec.subcommands.iter().map(document))));
    }
    (spec.name, Frame::fields(fields))
}
