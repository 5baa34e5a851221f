//! The Rust types declare the fields and values that the `.proto` files specify.

use std::collections::BTreeSet;

/// Lists the words of each line without comments, with the name of the enclosing top-level item.
fn lines(path: String) -> Vec<(String, Vec<String>)> {
    let text = std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let mut item = String::new();
    let split = |line: &str| {
        let code = line.split("//").next().unwrap();
        let words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words = words.filter(|word| !["", "pub", "super"].contains(word));
        let words: Vec<_> = words.map(|word| word.replace('_', "").to_lowercase()).collect();
        if code.ends_with('{') && !code.starts_with(' ') {
            item.clone_from(&words[1]);
        }
        (item.clone(), words)
    };
    text.lines().map(split).collect()
}

/// Lists the numbered declarations as "item [label] [type] name number".
fn specified(package: &str) -> BTreeSet<String> {
    let numbered = lines(format!("proto/{package}.proto"))
        .into_iter()
        .filter(|(_, words)| words.last().is_some_and(|word| word.parse::<u32>().is_ok()));
    // The label does not change the encoding of a value.
    numbered
        .map(|(item, words)| format!("{item} {}", words.join(" ").replace("optional ", "")))
        .collect()
}

fn declared(package: &str) -> BTreeSet<String> {
    let lines = lines(format!("src/proto/{package}.rs"));
    let declaration = |pair: &[(String, Vec<String>)]| {
        let ((item, words), (_, field)) = (&pair[0], &pair[1]);
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [name, number, "as", text] if name == text => Some(format!("{item} {name} {number}")),
            ["prost", kind, ref options @ .., "tag", number] => {
                let label = if options.contains(&"repeated") { "repeated " } else { "" };
                let kind = match kind {
                    "message" => field.last()?.as_str(),
                    "enumeration" => options.last()?,
                    scalar => scalar,
                };
                Some(format!("{item} {label}{kind} {} {number}", field[0]))
            }
            _ => None,
        }
    };
    lines.windows(2).filter_map(declaration).collect()
}

#[test]
fn types_match_the_specification() {
    for package in ["rpc", "raft", "kv"] {
        let (specified, declared) = (specified(package), declared(package));
        assert!(specified.len() > 20, "{package}: only {specified:?}");
        let differences: Vec<_> = specified.symmetric_difference(&declared).collect();
        assert!(differences.is_empty(), "{package}: {differences:#?}");
    }
}
