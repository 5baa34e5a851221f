//! What the tests of several crates share: skipping, a process for one test, S3 servers, and the
//! check of serializability.

#![forbid(unsafe_code)]

pub mod list_append;
pub mod s3;

use std::io::Write;
use std::process::Command;
use std::{env, fmt, thread};

/// Reports that the machine lacks something for the calling test. Takes what `format!` takes.
///
/// # Panics
/// If `SQUALL_TEST_NO_SKIPS` is set, as in CI.
#[macro_export]
macro_rules! skip {
    ($($reason:tt)*) => { $crate::report_skip(format_args!($($reason)*)) };
}

#[doc(hidden)]
pub fn report_skip(reason: fmt::Arguments<'_>) {
    // The test harness hides what `eprintln!` writes.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {}: {reason}", test_name());
    assert!(env::var_os("SQUALL_TEST_NO_SKIPS").is_none(), "this run must skip no test: {reason}");
}

/// Returns whether `program` is in `PATH`, and reports a skip if it is not.
///
/// # Panics
/// As [`skip!`] does.
#[must_use]
pub fn has_program(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if !is_installed {
        skip!("{program} is not installed");
    }
    is_installed
}

fn test_name() -> String {
    thread::current().name().unwrap_or_default().to_owned()
}

/// Runs the calling test's `body` in a new process, and returns its standard error.
///
/// # Panics
/// If that process fails.
pub fn in_own_process(body: impl FnOnce()) -> String {
    const INSIDE: &str = "SQUALL_TEST_IN_OWN_PROCESS";
    /// Not 0, which the harness also returns when no test has the name.
    const PASSED: i32 = 42;
    if env::var_os(INSIDE).is_some() {
        body();
        std::process::exit(PASSED);
    }
    let mut command = Command::new(env::current_exe().expect("the test has a path"));
    let output = command
        .args([&test_name(), "--exact", "--nocapture"])
        .env(INSIDE, "")
        .output()
        .expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(PASSED), "{}: {errors}", output.status);
    errors
}
