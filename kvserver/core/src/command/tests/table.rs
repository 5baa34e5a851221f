//! The rules for the rows of `table.rs`. Each failure says how to mend the row.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::command::table::COMMANDS;
use crate::command::{Call, Spec};

#[test]
fn rows_are_sorted_by_name() {
    let subcommands = COMMANDS.iter().map(|spec| spec.subcommands);
    for rows in subcommands.chain([COMMANDS]) {
        for pair in rows.windows(2) {
            let [first, second] = [pair[0].name, pair[1].name];
            assert!(first < second, "table.rs is sorted by name: put '{second}' before '{first}'");
        }
    }
}

#[test]
fn names_are_found_in_any_case() {
    for spec in COMMANDS {
        let is_plain =
            spec.name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_-.".contains(&byte));
        assert!(is_plain, "write '{}' in table.rs with a to z, _, - and . only", spec.name);
        assert_eq!(Spec::named(spec.name.to_uppercase().as_bytes()).unwrap().number, spec.number);
    }
}

#[test]
fn parsers_index_only_the_arguments_that_the_arity_guarantees() {
    for spec in Spec::all() {
        let fewest = vec![Bytes::from(spec.word); spec.arity.unsigned_abs() as usize];
        let parse = || Call::new(spec, fewest).and_then(|call| call.check());
        assert!(
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(parse)).is_ok(),
            "'{}' panics with the fewest arguments; its arity in table.rs counts the name, too",
            spec.name
        );
    }
}

#[test]
fn arity_guarantees_a_key_at_a_fixed_position() {
    for spec in Spec::all().filter(|spec| spec.key_range() == (1, 1, 1)) {
        assert!(spec.arity.abs() > 1, "the arity of '{}' in table.rs omits its key", spec.name);
    }
}

#[test]
fn the_numbers_in_released_logs_keep_their_commands() {
    let names: Vec<_> =
        (0..=427).map(|number| Spec::numbered(number).map_or("", Spec::name)).collect();
    assert_eq!(
        crc32c::crc32c(names.join(" ").as_bytes()),
        285_863_150,
        "a row of table.rs keeps its number and name, and a gap stays empty: give a new command \
         the highest number in the file plus 1"
    );
}

#[test]
fn the_manual_lists_the_table() {
    const HEADING: &str = "\n## All commands\n";
    let mut list = String::new();
    let groups = Spec::all().map(|spec| (spec.group.name(), spec.group));
    for (_, group) in BTreeSet::from_iter(groups) {
        list += &format!("\n| {} | |\n|---|---|\n", group.name());
        let is_listed = |spec: &&Spec| {
            spec.group == group && spec.subcommands.is_empty() && !spec.name.ends_with("|help")
        };
        for Spec { name, syntax, summary, .. } in Spec::all().filter(is_listed) {
            let usage =
                format!("{} {}", name.to_uppercase().replace('|', " "), syntax.replace('|', "\\|"));
            list += &format!("| `{}` | {summary} |\n", usage.trim_end());
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (text, listed) = page.split_once(HEADING).unwrap();
    if std::env::var_os("SQUALL_RENEW_DOCS").is_some() {
        return std::fs::write(path, [text, HEADING, &list].concat()).unwrap();
    }
    assert!(
        listed == list,
        "the list in docs/commands.md differs from table.rs. To write it again, run\n\
         SQUALL_RENEW_DOCS=1 cargo test -p squall-kvserver-core --lib the_manual_lists_the_table"
    );
}
