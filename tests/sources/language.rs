//! The rules of CONTRIBUTING.md that a search can check: line width and words to avoid.

use std::path::{Path, PathBuf};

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
const GLOSSARIES: [&str; 8] = [
    "api/program.rs",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "language.rs",
    "old_names.rs",
    "renamed.rs",
    "compat.rs",
    "compat/mod.rs",
];

/// Released names and replies, and the Unix account.
const RELEASED: [&str; 6] =
    ["Anybody", "::Nobody", "    Nobody,", "\"nobody\"", "promised_index", "reads go on"];

/// Folders with generated files.
const GENERATED: [&str; 6] =
    [".git", "target", "node_modules", "squall-data", "results", "reports"];

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let is_script = || ["tools", "arm64", ".ci"].iter().any(|name| folder.ends_with(name));
        match path.extension().and_then(|extension| extension.to_str()) {
            _ if GENERATED.iter().any(|name| path.ends_with(name)) => {}
            _ if path.is_dir() => collect(&path, files),
            Some("rs" | "md" | "proto" | "toml" | "py" | "lua" | "go" | "sh") => files.push(path),
            None if is_script() || path.ends_with("Makefile") => files.push(path),
            _ => {}
        }
    }
}

/// Reports the lines of all hand-written files for which `check` finds a fault.
fn assert_lines(check: impl Fn(&str, &str) -> Option<String>) {
    let (mut files, mut faults, mut count) = (Vec::new(), Vec::new(), 0);
    collect(env!("CARGO_MANIFEST_DIR").as_ref(), &mut files);
    for path in files.iter().map(|path| path.to_str().unwrap()) {
        let text = std::fs::read_to_string(path).unwrap();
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
