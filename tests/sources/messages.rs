//! Messages are for operators and users, so none uses Rust's debug form.
//!
//! That form also prints a `Duration` with nanoseconds; `Rounded` is the form for messages.

use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The sources of the runtime, the server and their tools.
const FOLDERS: [&str; 22] = [
    "doctor/src",
    "fiber/src",
    "fiber/tracing/src",
    "hook/c/src",
    "hook/fiberize/src",
    "hook/src",
    "hook/world/src",
    "iomanager/src",
    "kvserver/api/src",
    "kvserver/archive/src",
    "kvserver/balancer/src",
    "kvserver/client/src",
    "kvserver/core/src",
    "kvserver/frontend/src",
    "kvserver/health/src",
    "kvserver/rdb/src",
    "kvserver/resp/src",
    "kvserver/script/src",
    "kvserver/src",
    "raft/core/src",
    "raft/src",
    "rpc/src",
];

/// Whether a format string has a placeholder such as `{:?}`, `{time:.1?}` or `{0:#?}`.
fn has_debug_placeholder(literal: &str) -> bool {
    let literal = literal.replace("{{", "");
    let mut placeholders = literal.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    placeholders.any(|(inside, _)| inside.contains(':') && inside.ends_with('?'))
}

/// Returns the format strings with the debug form. Skips documentation, test modules and
/// assertions, which programmers read.
fn debug_formats(code: TokenStream) -> Vec<String> {
    let mut found = Vec::new();
    let mut tokens = code.into_iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Ident(name) if name.to_string().contains("assert") => drop(tokens.nth(1)),
            TokenTree::Group(group) => match group.stream().to_string().replace(' ', "") {
                text if text.starts_with("doc=") => {}
                text if text == "cfg(test)" => drop(tokens.find(ends_item)),
                _ => found.extend(debug_formats(group.stream())),
            },
            TokenTree::Literal(literal) if has_debug_placeholder(&literal.to_string()) => {
                found.push(literal.to_string());
            }
            _ => {}
        }
    }
    found
}

fn ends_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(mark) => mark.as_char() == ';',
        _ => false,
    }
}

fn check_folder(folder: &Path, faults: &mut Vec<String>) {
    for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.to_str().unwrap();
        if path.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            check_folder(&path, faults);
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            let code = std::fs::read_to_string(&path).unwrap().parse().unwrap();
            faults.extend(debug_formats(code).iter().map(|text| format!("{name}: {text}")));
        }
    }
}

#[test]
fn check_finds_debug_forms_outside_tests_and_assertions() {
    let code = r#"
        /// println!("{doc:?}");
        #[cfg(test)] mod tests { fn f() { panic!("{test:?}") } }
        #[error("{0:#?}")] struct E;
        fn f() { assert!(a, "{a:?}"); info!("{b} ok? {{c:?}}"); info!("{time:.1?}"); }
    "#;
    assert_eq!(debug_formats(code.parse().unwrap()), [r#""{0:#?}""#, r#""{time:.1?}""#]);
}

#[test]
fn no_message_has_the_debug_form() {
    let mut faults = Vec::new();
    for folder in FOLDERS {
        check_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &mut faults);
    }
    assert!(faults.is_empty(), "write these in words:\n{}", faults.join("\n"));
}
