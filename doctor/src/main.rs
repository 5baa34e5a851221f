//! `squall-doctor` checks that the hooks are live in this or another program.
//!
//! The report comes from `squall::doctor`. `other.rs` runs that inside another program.

#![forbid(unsafe_code)]

mod file;
mod other;

use clap::Parser;
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

const AFTER_HELP: &str = "\
Examples:
  squall-doctor                         check this machine, and test for each family of libc
                                        calls that a waiting fiber lets others run
  squall-doctor -- ./server --port 80   check another program, with squall linked in or preloaded;
                                        it exits before its main
  squall-doctor --all                   list every hooked function and its callers
  squall-doctor --json | jq .symbols    for scripts

With SQUALL_DOCTOR=1 a program writes the report to standard error at startup, and continues.
squall::doctor() returns it as a value, for a test such as
  assert!(squall::doctor().is_healthy());

If one of these is DEAD, fibers block their workers:
  a function   another definition comes first, such as one in another preloaded library
  a module     bypasses the hooks: it was loaded with RTLD_DEEPBIND or linked with -Bsymbolic
  a program    allows no preloading (static, musl, setuid), or makes raw system calls (Go)

Exit status: 0 all live, 1 something is dead, 2 the check failed.";

/// Checks that squall's hooks are live: which libc functions are hooked in this process or in
/// another program, and which mechanisms this machine offers.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
struct Arguments {
    /// Print one line of JSON instead of text.
    #[arg(long)]
    json: bool,
    /// List every hooked function, not only the dead ones.
    #[arg(long, conflicts_with = "json")]
    all: bool,
    /// The library to preload into PROGRAM. Default: libsquall_preload.so next to this program.
    #[arg(long, value_name = "FILE", requires = "program")]
    preload: Option<PathBuf>,
    /// Another program to check, and its arguments.
    #[arg(last = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    All,
    Json,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let form = match arguments {
        Arguments { json: true, .. } => Form::Json,
        Arguments { all: true, .. } => Form::All,
        _ => Form::Text,
    };
    let result = match arguments.program.split_first() {
        None => Ok(own(form)),
        Some((program, rest)) => other::examine(program, rest, arguments.preload, form),
    };
    match result {
        Ok((text, is_healthy)) => {
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
            ExitCode::from(u8::from(!is_healthy))
        }
        Err(error) => {
            eprintln!("squall-doctor: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn own(form: Form) -> (String, bool) {
    let report = squall::doctor();
    let text = match form {
        Form::Text => report.to_string(),
        Form::All => format!("{report:#}"),
        Form::Json => report.to_json(),
    };
    (text, report.is_healthy())
}
