//! `kvctl put` or `set`, `get`, `append` and `del`: the subcommands on a key with a string.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Result, bail};
use serde_json::json;
use squall_client::Reply;

use super::Collection;
use super::value::Value;
use crate::cli::output::{OutputFormat, bytes_json, plain, reply_text, say};
use crate::cli::replies::error_code;
use crate::cli::session::Session;
use crate::cli::{Command, NOT_DONE};

const PUT_HELP: &str = "\
Examples:
  kvctl set greeting hello --ttl 60
  kvctl set lock me --if-absent --ttl-ms 500
  kvctl set logo < logo.png && kvctl get logo --raw > copy.png";

#[derive(clap::Args)]
#[command(after_help = PUT_HELP)]
pub struct Put {
    /// The key to set.
    key: String,
    #[command(flatten)]
    value: Value,
    /// Only if the key does not exist.
    #[arg(long, visible_alias = "nx", group = "condition")]
    if_absent: bool,
    /// Only if the key exists.
    #[arg(long, visible_alias = "xx", group = "condition")]
    if_present: bool,
    /// Only if the key has this value.
    #[arg(long, value_name = "VALUE", group = "condition")]
    if_value: Option<String>,
    /// Only if the key has this version, as `get --with-version` prints it.
    #[arg(long, value_name = "VERSION", group = "condition", conflicts_with = "expiry")]
    if_version: Option<u64>,
    /// Expire the key after this many seconds.
    #[arg(long, visible_alias = "ex", value_name = "SECONDS", group = "expiry")]
    ttl: Option<u64>,
    /// Expire the key after this many milliseconds.
    #[arg(long, visible_alias = "px", value_name = "MILLISECONDS", group = "expiry")]
    ttl_ms: Option<u64>,
    /// Expire the key at this Unix time.
    #[arg(long, visible_alias = "exat", value_name = "SECONDS", group = "expiry")]
    expire_at: Option<u64>,
    /// Keep the key's expiry.
    #[arg(long, visible_alias = "keepttl", group = "expiry")]
    keep_ttl: bool,
}

impl Put {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        match self.if_version {
            Some(version) => self.compare_and_set(session, version),
            None => self.set(session),
        }
    }

    fn compare_and_set(&self, session: &mut Session, version: u64) -> Result<ExitCode> {
        let key = &self.key;
        let command = command!["EXCAS", key, self.value.read()?, version.to_string()];
        Ok(match execute_on_key(session, command)? {
            Reply::Array(items) if items.first() == Some(&Reply::OK) => done(session),
            // The items are an error, the value and its version.
            Reply::Array(items) => {
                let version = items.get(2).map(reply_text).unwrap_or_default();
                not_done(session, &format!("'{key}' has another version now: {version}"))
            }
            Reply::Integer(_) => no_such_key(session, key),
            other => bail!("{}", reply_text(&other)),
        })
    }

    fn set(&self, session: &mut Session) -> Result<ExitCode> {
        let key = &self.key;
        let mut command = command!["SET", key, self.value.read()?];
        let flags = [("NX", self.if_absent), ("XX", self.if_present), ("KEEPTTL", self.keep_ttl)];
        command
            .extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.into()));
        if let Some(expected) = &self.if_value {
            command.extend(command!["IFEQ", expected]);
        }
        for (option, time) in [("EX", self.ttl), ("PX", self.ttl_ms), ("EXAT", self.expire_at)] {
            if let Some(time) = time {
                command.extend(command![option, time.to_string()]);
            }
        }
        Ok(match execute_on_key(session, command)? {
            Reply::Status(_) => done(session),
            Reply::Nil if self.if_absent => {
                not_done(session, &format!("there is a key '{key}' already"))
            }
            Reply::Nil if self.if_present => no_such_key(session, key),
            Reply::Nil => not_done(session, &format!("'{key}' does not have that value")),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

#[derive(clap::Args)]
pub struct Get {
    /// The key to read: a string, or a JSON document.
    key: String,
    /// Print the version and a space first. Every write to the key changes its version.
    #[arg(long)]
    with_version: bool,
    /// Print no trailing newline, so that the output is exactly the value.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

impl Get {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        // Most keys are strings, and a restricted user may lack `TYPE`.
        self.print_string(session).or_else(|error| match error.downcast_ref() {
            Some(OtherType { type_name: Collection::DOCUMENT, .. }) if !self.with_version => {
                self.print_document(session)
            }
            _ => Err(error),
        })
    }

    fn print_document(&self, session: &mut Session) -> Result<ExitCode> {
        let key = &self.key;
        let Reply::Bulk(text) = execute_on_key(session, command!["JSON.GET", key])? else {
            return Ok(no_such_key(session, key));
        };
        if session.format == OutputFormat::Text {
            return self.print_value(&text);
        }
        // Parsing the text would sort its members.
        say!(r#"{{"key":{},"value":{}}}"#, json!(key), String::from_utf8_lossy(&text));
        Ok(ExitCode::SUCCESS)
    }

    fn print_string(&self, session: &mut Session) -> Result<ExitCode> {
        let key = &self.key;
        if session.format == OutputFormat::Text && !self.with_version {
            // A restricted user may lack `EXGET`, and Redis does.
            return match execute_on_key(session, command!["GET", key])? {
                Reply::Bulk(value) => self.print_value(&value),
                _ => Ok(no_such_key(session, key)),
            };
        }
        let Reply::Array(found) = execute_on_key(session, command!["EXGET", key])? else {
            return Ok(no_such_key(session, key));
        };
        let [Reply::Bulk(value), Reply::Integer(version)] = &found[..] else {
            bail!("unexpected reply: {}", reply_text(&Reply::Array(found)));
        };
        match session.format {
            OutputFormat::Text => {
                write!(std::io::stdout(), "{version} ")?;
                return self.print_value(value);
            }
            OutputFormat::Json => {
                say!("{}", json!({ "key": key, "value": bytes_json(value), "version": version }));
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn print_value(&self, value: &[u8]) -> Result<ExitCode> {
        let mut out = std::io::stdout().lock();
        out.write_all(value)?;
        if !self.raw {
            out.write_all(b"\n")?;
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(clap::Args)]
pub struct Append {
    /// The key to append to.
    key: String,
    #[command(flatten)]
    value: Value,
}

impl Append {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        let reply = execute_on_key(session, command!["APPEND", self.key, self.value.read()?])?;
        let Reply::Integer(bytes) = reply else { bail!("{}", reply_text(&reply)) };
        match session.format {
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
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        let key = &self.key;
        let command = match (&self.if_value, self.if_version) {
            (Some(value), _) => command!["CAD", key, value],
            (None, Some(version)) => command!["EXCAD", key, version.to_string()],
            (None, None) => command!["DEL", key],
        };
        let is_conditional = self.if_value.is_some() || self.if_version.is_some();
        // For a missing key, `DEL` replies 0 and the conditional commands reply -1.
        Ok(match execute_on_key(session, command)? {
            Reply::Integer(1) => done(session),
            Reply::Integer(0) if is_conditional => {
                not_done(session, &format!("'{key}' does not have that value or version"))
            }
            Reply::Integer(_) => no_such_key(session, key),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "'{key}' is a {}, not a string; read it with \
     `kvctl exec {read_command} '{key}'{read_arguments}`",
    Collection::noun(type_name)
)]
struct OtherType {
    key: String,
    type_name: &'static str,
    read_command: &'static str,
    read_arguments: &'static str,
}

/// Executes a command whose first argument is its key. An error reply is a failure.
fn execute_on_key(session: &mut Session, command: Command) -> Result<Reply> {
    let key = command[1].clone();
    let reply = session.execute(command)?;
    let Some(code) = error_code(&reply) else { return Ok(reply) };
    if code == "WRONGTYPE"
        && let Reply::Status(type_name) = session.execute(command!["TYPE", key])?
        && let Some(collection) = Collection::named(type_name.as_bytes())
    {
        let Collection { type_name, read_command, read_arguments } = collection;
        bail!(OtherType { key: plain(&key).to_string(), type_name, read_command, read_arguments });
    }
    bail!("{}", reply_text(&reply))
}

fn done(session: &Session) -> ExitCode {
    if session.format == OutputFormat::Json {
        say!("{}", json!({ "done": true }));
    }
    ExitCode::SUCCESS
}

fn not_done(session: &Session, reason: &str) -> ExitCode {
    match session.format {
        OutputFormat::Text => eprintln!("kvctl: {reason}"),
        OutputFormat::Json => say!("{}", json!({ "done": false, "reason": reason })),
    }
    ExitCode::from(NOT_DONE)
}

fn no_such_key(session: &Session, key: &str) -> ExitCode {
    not_done(session, &format!("there is no key '{key}'"))
}
