//! The usual commands give each dependency the same features, so none is compiled twice.

use std::collections::BTreeSet;
use std::process::Command;

/// Returns a line for each package that these options select, with its features.
fn packages(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} with [{f}]"]);
    let output = cargo.args(selection.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn usual_commands_select_the_same_features() {
    let all_tests = packages("--workspace");
    for (command, selection) in [
        ("cargo run", "--edges=no-dev"),
        ("make", "--edges=no-dev --workspace"),
        ("cargo test -p squall-kvserver", "--package=squall-kvserver"),
    ] {
        let selected = packages(selection);
        assert!(selected.len() > 100, "{command}: only {selected:?}");
        let different = Vec::from_iter(selected.difference(&all_tests));
        assert!(
            different.is_empty(),
            "`{command}` builds {different:#?}, and `cargo test --workspace` builds them with more \
             features; add those to tools/features/Cargo.toml"
        );
    }
}

#[test]
fn no_build_compiles_kvctl_into_the_client() {
    let packages = packages("--workspace");
    let client = packages.iter().find(|line| line.starts_with("squall-client ")).unwrap();
    let (_, features) = client.split_once(" with [").unwrap();
    assert!(!features.contains("kvctl"), "the server would wait for kvctl's code: {client}");
}
