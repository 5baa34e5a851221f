//! A value from the command line or from standard input.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

/// Redis's limit, which no node exceeds. It ends an endless input.
const VALUE_BYTES_MAX: u64 = 512 << 20;

#[derive(clap::Args)]
pub struct Value {
    /// The value. Without it, standard input is the value, byte for byte.
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Read the value from standard input, even if that is empty or a terminal.
    #[arg(short = 'x', long, conflicts_with = "value")]
    stdin: bool,
}

impl Value {
    pub fn read(&self) -> Result<Bytes> {
        const MISSING: &str = "the value is missing: give it after the key, or on standard input";
        if let Some(value) = &self.value {
            return Ok(Bytes::copy_from_slice(value.as_bytes()));
        }
        ensure!(self.stdin || !io::stdin().is_terminal(), MISSING);
        let value = read_stdin()?;
        // A script's unset variable, or a failed command before the pipe, must not empty the key.
        ensure!(self.stdin || !value.is_empty(), MISSING);
        Ok(value)
    }
}

pub fn read_stdin() -> Result<Bytes> {
    let mut value = Vec::new();
    let mut input = io::stdin().take(VALUE_BYTES_MAX + 1);
    input.read_to_end(&mut value).context("cannot read standard input")?;
    ensure!(input.limit() > 0, "standard input has more than {} MiB", VALUE_BYTES_MAX >> 20);
    Ok(value.into())
}
