//! Finds and runs Squall's other programs.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::env;
use std::path::PathBuf;
use std::process::{Command, Output};

/// Returns the path of a program of `package`, which must be in this program's folder.
/// `cargo run` builds only the program that it starts, so this builds a missing one.
pub fn find(name: &str, package: &str) -> Result<PathBuf> {
    let path = env::current_exe()?.with_file_name(name);
    if let Some(cargo) = env::var_os("CARGO").filter(|_| !path.exists()) {
        let mut build = Command::new(cargo);
        build.args(["build", "--package", package, "--package", "squall-features"]);
        build.args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
        build.args((!cfg!(debug_assertions)).then_some("--release"));
        ensure!(build.status().context("starting cargo")?.success(), "cannot build {name}");
    }
    ensure!(path.exists(), "{} is missing: `make bin/{name}` builds it", path.display());
    Ok(path)
}

/// Runs a command and returns the JSON that it prints, whatever its exit code.
pub fn json_of(command: &mut Command) -> Result<Value> {
    let output = command.output();
    json_in(&output.with_context(|| format!("starting {}", command.get_program().display()))?)
}

/// Returns the JSON that a program has printed, or else its message as the error.
pub fn json_in(output: &Output) -> Result<Value> {
    serde_json::from_slice(&output.stdout).ok().with_context(|| {
        match String::from_utf8_lossy(&output.stderr).trim() {
            "" => format!("the program has ended without a result ({})", output.status),
            message => message.to_owned(),
        }
    })
}
