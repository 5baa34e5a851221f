//! `kvctl put`, `get`, `append` and `del`: the subcommands on one key that holds a string.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Result, bail};
use serde_json::json;

use super::Collection;
use crate::Reply;
use crate::kvctl::output::{OutputFormat, bytes_json, plain, reply_text, say};
use crate::kvctl::replies::error_code;
use crate::kvctl::{Cluster, Command, NOT_DONE};

#[derive(clap::Args)]
pub struct Put {
    /// The key to set.
    key: String,
    /// The new value.
    value: String,
    /// Only if there is no such key.
    #[arg(long, conflicts_with_all = ["if_value", "if_version"])]
    if_absent: bool,
    /// Only if the key has this value.
    #[arg(long, value_name = "VALUE", conflicts_with = "if_version")]
    if_value: Option<String>,
    /// Only if the key has this version, as `get --with-version` prints it.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Expire the key after this many seconds.
    #[arg(long, value_name = "SECONDS", conflicts_with = "if_version")]
    ttl: Option<u64>,
}

impl Put {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self.if_version {
            Some(version) => self.compare_and_set(cluster, version),
            None => self.set(cluster),
        }
    }

    fn compare_and_set(&self, cluster: &Cluster, version: u64) -> Result<ExitCode> {
        let key = &self.key;
        let command = command!["EXCAS", key, self.value, version.to_string()];
        Ok(match execute_on_key(cluster, command)? {
            Reply::Array(items) if items.first() == Some(&Reply::OK) => done(cluster),
            // The items are an error, the value and its version.
            Reply::Array(items) => {
                let version = items.get(2).map(reply_text).unwrap_or_default();
                not_done(cluster, &format!("'{key}' has another version now: {version}"))
            }
            Reply::Integer(_) => no_such_key(cluster, key),
            other => bail!("{}", reply_text(&other)),
        })
    }

    fn set(&self, cluster: &Cluster) -> Result<ExitCode> {
        let key = &self.key;
        let mut command = command!["SET", key, self.value];
        if self.if_absent {
            command.extend(command!["NX"]);
        }
        if let Some(expected) = &self.if_value {
            command.extend(command!["IFEQ", expected]);
        }
        if let Some(seconds) = self.ttl {
            command.extend(command!["EX", seconds.to_string()]);
        }
        Ok(match execute_on_key(cluster, command)? {
            Reply::Status(_) => done(cluster),
            Reply::Nil if self.if_absent => {
                not_done(cluster, &format!("there is a key '{key}' already"))
            }
            Reply::Nil => not_done(cluster, &format!("'{key}' does not have that value")),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

#[derive(clap::Args)]
pub struct Get {
    /// The key to read.
    key: String,
    /// Print the version and a space first. Every write to the key changes its version.
    #[arg(long)]
    with_version: bool,
}

impl Get {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let key = &self.key;
        let Reply::Array(found) = execute_on_key(cluster, command!["EXGET", key])? else {
            return Ok(no_such_key(cluster, key));
        };
        let [Reply::Bulk(value), Reply::Integer(version)] = &found[..] else {
            bail!("unexpected reply: {}", reply_text(&Reply::Array(found)));
        };
        match cluster.format {
            OutputFormat::Text => {
                let mut out = std::io::stdout().lock();
                if self.with_version {
                    write!(out, "{version} ")?;
                }
                out.write_all(value)?;
                out.write_all(b"\n")?;
            }
            OutputFormat::Json => {
                say!("{}", json!({ "key": key, "value": bytes_json(value), "version": version }));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(clap::Args)]
pub struct Append {
    /// The key to append to.
    key: String,
    /// What to append.
    value: String,
}

impl Append {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let reply = execute_on_key(cluster, command!["APPEND", self.key, self.value])?;
        let Reply::Integer(bytes) = reply else { bail!("{}", reply_text(&reply)) };
        match cluster.format {
            OutputFormat::Text => say!("{bytes}"),
            OutputFormat::Json => say!("{}", json!({ "done": true, "bytes": bytes })),
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(clap::Args)]
pub struct Del {
    /// The key to delete.
    key: String,
    /// Only if the key has this value.
    #[arg(long, value_name = "VALUE", conflicts_with = "if_version")]
    if_value: Option<String>,
    /// Only if the key has this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl Del {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        let key = &self.key;
        let command = match (&self.if_value, self.if_version) {
            (Some(value), _) => command!["CAD", key, value],
            (None, Some(version)) => command!["EXCAD", key, version.to_string()],
            (None, None) => command!["DEL", key],
        };
        let is_conditional = self.if_value.is_some() || self.if_version.is_some();
        // For a missing key, `DEL` replies 0 and the conditional commands reply -1.
        Ok(match execute_on_key(cluster, command)? {
            Reply::Integer(1) => done(cluster),
            Reply::Integer(0) if is_conditional => {
                not_done(cluster, &format!("'{key}' is not what it should be"))
            }
            Reply::Integer(_) => no_such_key(cluster, key),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

/// Executes a command whose first argument is its key. An error reply is a failure.
fn execute_on_key(cluster: &Cluster, command: Command) -> Result<Reply> {
    let key = command[1].clone();
    let reply = cluster.execute(command)?;
    let Some(code) = error_code(&reply) else { return Ok(reply) };
    if code == "WRONGTYPE"
        && let Reply::Status(type_name) = cluster.execute(command!["TYPE", key])?
        && let Some(collection) = Collection::named(type_name.as_bytes())
    {
        let Collection { read_command, read_arguments, .. } = collection;
        let key = plain(&key);
        bail!(
            "'{key}' is a {type_name}, not a string; read it with \
             `kvctl exec {read_command} '{key}'{read_arguments}`"
        );
    }
    bail!("{}", reply_text(&reply))
}

fn done(cluster: &Cluster) -> ExitCode {
    if cluster.format == OutputFormat::Json {
        say!("{}", json!({ "done": true }));
    }
    ExitCode::SUCCESS
}

fn not_done(cluster: &Cluster, reason: &str) -> ExitCode {
    match cluster.format {
        OutputFormat::Text => eprintln!("kvctl: {reason}"),
        OutputFormat::Json => say!("{}", json!({ "done": false, "reason": reason })),
    }
    ExitCode::from(NOT_DONE)
}

fn no_such_key(cluster: &Cluster, key: &str) -> ExitCode {
    not_done(cluster, &format!("there is no key '{key}'"))
}
