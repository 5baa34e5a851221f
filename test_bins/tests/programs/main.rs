//! Runs the test programs as processes.

mod milestones;
mod stress;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const SQUALL_TEST: &str = env!("CARGO_BIN_EXE_squall-test");

fn command(program: &str) -> Command {
    Command::new(Path::new(SQUALL_TEST).with_file_name(program))
}

#[test]
fn programs_are_also_subcommands_and_links() {
    let (mut subcommand, mut link) = (command("squall-test"), command("squall-test"));
    for command in [subcommand.arg("test_iomanager"), link.arg0("bin/test_iomanager")] {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.ends_with(b"connect success\n"), "{output:?}");
    }
}

/// Cargo builds all dependencies of a package for each of its programs.
#[test]
fn package_depends_on_nothing_of_the_store() {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--offline", "--edges=normal", "--prefix=none", "-p", "squall-test-bins"]);
    let output = tree.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let names = text.lines().filter_map(|line| line.split(' ').next());
    let mut own: Vec<&str> = names.filter(|name| name.starts_with("squall")).collect();
    own.sort_unstable();
    own.dedup();
    let runtime = [
        "squall",
        "squall-fiber",
        "squall-hook",
        "squall-iomanager",
        "squall-test-bins",
        "squall-tracing",
    ];
    assert_eq!(own, runtime);
}
