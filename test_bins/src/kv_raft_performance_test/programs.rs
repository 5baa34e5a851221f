//! Finds and runs Squall's other programs.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::env;
use std::path::PathBuf;
use std::process::Command;

/// Returns the path of a program of `package`, which must be in this program's folder.
/// `cargo run` builds only the program that it starts, so this builds a missing one.
pub fn find(name: &str, package: &str) -> Result<PathBuf> {
    let path = env::current_exe()?.with_file_name(name);
    if let Some(cargo) = env::var_os("CARGO").filter(|_| !path.exists()) {
        let mut build = Command::new(cargo);
        build.args(["build", "--package", package]);
        build.args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
        build.args((!cfg!(debug_assertions)).then_some("--release"));
        ensure!(build.status().context("starting cargo")?.success(), "cannot build {name}");
    }
    ensure!(path.exists(), "{} is missing: `make bin/{name}` builds it", path.display());
    Ok(path)
}

/// Runs a command and returns the JSON that it prints, whatever its exit code.
pub fn json_of(command: &mut Command) -> Result<Value> {
    let program = PathBuf::from(command.get_program());
    let output = command.output().with_context(|| format!("starting {}", program.display()))?;
    serde_json::from_slice(&output.stdout).ok().with_context(|| {
        match String::from_utf8_lossy(&output.stderr).trim() {
            "" => format!("{} has ended without a result ({})", program.display(), output.status),
            message => message.to_owned(),
        }
    })
}
