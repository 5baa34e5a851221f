//! Runs the test programs as processes.

mod milestones;
mod stress;

use std::os::unix::process::CommandExt;
use std::process::Command;

const SQUALL_TEST: &str = env!("CARGO_BIN_EXE_squall-test");

/// Returns a command that starts `program` as its link in `bin/` does.
fn command(program: &str) -> Command {
    let mut command = Command::new(SQUALL_TEST);
    command.arg0(format!("bin/{program}"));
    command
}

#[test]
fn programs_are_also_subcommands() {
    let output = Command::new(SQUALL_TEST).arg("test_iomanager").output().unwrap();
    assert!(output.status.success() && output.stdout.ends_with(b"connect success\n"), "{output:?}");
}
