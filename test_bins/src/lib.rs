//! What the test programs share: their log format, and where it goes.

#![forbid(unsafe_code)]

use std::io::Write;

/// Sends log lines to standard output as `[part] message`, the format in which the predecessor of
/// this project printed its milestones. Set `RUST_LOG` for more than those. With `json` they go to
/// standard error, where they are in nobody's way.
pub fn log_milestones(json: bool) {
    let environment =
        env_logger::Env::default().default_filter_or("scheduler=debug,fiber=debug,=debug");
    env_logger::Builder::from_env(environment)
        .target(if json { env_logger::Target::Stderr } else { env_logger::Target::Stdout })
        .format(|out, record| match record.target() {
            "" => writeln!(out, "{}", record.args()),
            target => writeln!(out, "[{target}] {}", record.args()),
        })
        .init();
}

/// Prints a line that is meant for people: to standard output, or out of the way of JSON.
pub fn say(json: bool, line: &str) {
    if json { eprintln!("{line}") } else { println!("{line}") }
}
