//! The rules of CONTRIBUTING.md that a search can check: line width and words to avoid.

use std::path::Path;
use std::process::Command;

const COLUMNS_MAX: usize = 100;

/// Private terms and vague words, with their replacements.
const BANNED: [(&str, &str); 12] = [
    ("clerk|clerks", "KvClient"),
    ("relay|standpoint", "switch, context"),
    ("patience", "timeout"),
    ("rouse", "unquiesce"),
    ("salvage", "repair"),
    ("promised", "vote floor, guaranteed"),
    ("witness", "check, guard"),
    ("nobody|somebody|anybody|everybody|whoever|whom", "the fiber, thread, node or client"),
    ("under way", "in progress"),
    ("go on|goes on", "continue"),
    ("anew|as ever", "again, as usual"),
    ("in hand", "with exclusive access"),
];

/// Files that list the old names or the rules.
const GLOSSARIES: [&str; 5] =
    ["CHANGELOG.md", "CONTRIBUTING.md", "language.rs", "old_names.rs", "renamed.rs"];

/// Released names and replies, and the Unix account.
const RELEASED: [&str; 6] =
    ["Anybody", "::Nobody", "    Nobody,", "\"nobody\"", "promised_index", "reads go on"];

/// Reports the lines of all hand-written files for which `check` finds a fault.
fn assert_lines(check: impl Fn(&str, &str) -> Option<String>) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut git = Command::new("git");
    git.current_dir(root).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    git.args(["*.rs", "*.md", "*.proto", "*.toml", "*.py", "*.lua", "*.go", "Makefile", ".ci"]);
    git.args(["tools", ":!perf/results", ":!docs/reports"]);
    let Some(listing) = git.output().ok().filter(|output| output.status.success()) else {
        squall_test_support::skip!("this is no git checkout");
        return;
    };
    let (mut faults, mut count) = (Vec::new(), 0);
    for path in String::from_utf8(listing.stdout).unwrap().lines() {
        // A file may be deleted and not yet committed.
        let text = std::fs::read_to_string(root.join(path)).unwrap_or_default();
        for (line, number) in text.lines().zip(1..) {
            faults.extend(check(path, line).map(|fault| format!("{path}:{number}: {fault}")));
            count += 1;
        }
    }
    assert!(count > 50_000, "only {count} lines were read");
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

fn banned_word(line: &str) -> Option<String> {
    let line = RELEASED.iter().fold(line.to_owned(), |line, name| line.replace(name, ""));
    let words = format!(" {line} ").replace(|c: char| !c.is_alphabetic(), " ").to_lowercase();
    BANNED.iter().find_map(|(banned, better)| {
        let is_used = |word: &&str| words.contains(word) && words.contains(&format!(" {word} "));
        Some(format!("`{}`: write {better}", banned.split('|').find(is_used)?))
    })
}

#[test]
fn lines_fit_100_columns() {
    assert_lines(|path, line| {
        // Markdown cannot wrap a table's row.
        let is_row = path.ends_with(".md") && line.starts_with('|');
        let columns = line.chars().count();
        (columns > COLUMNS_MAX && !is_row).then(|| format!("{columns} columns"))
    });
}

#[test]
fn texts_use_the_terms_of_the_field() {
    assert!(banned_word("fn sync_is_under_way()").is_some());
    assert_lines(|path, line| {
        banned_word(line).filter(|_| !GLOSSARIES.iter().any(|name| path.ends_with(name)))
    });
}
