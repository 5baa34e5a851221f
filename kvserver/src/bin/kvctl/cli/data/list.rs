//! `kvctl list`: prints a range of keys, page by page.
//!
//! Each page is one read, so the list as a whole is not the state of one moment.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Result, bail};
use bytes::Bytes;
use serde_json::json;
use squall_client::{Reply, prefix_end};

use super::Collection;
use crate::cli::Command;
use crate::cli::output::{OutputFormat, bytes_json, plain, quoted, reply_text};
use crate::cli::session::Session;

const PAGE_KEYS_MAX: usize = 1000;

#[derive(clap::Args)]
pub struct List {
    /// Only keys that begin with this prefix.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Begin with this key, or the first after it.
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// End before this key.
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// Print at most this many keys.
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Also print each string's value, after a tab. For other keys, print the type, such as (hash).
    #[arg(long)]
    values: bool,
}

impl List {
    pub fn run(self, session: &mut Session) -> Result<ExitCode> {
        let mut out = std::io::BufWriter::new(std::io::stdout().lock());
        let mut start = self.start_bound();
        let mut keys_left = self.limit.unwrap_or(usize::MAX);
        while keys_left > 0 {
            let limit = keys_left.min(PAGE_KEYS_MAX);
            let mut command = self.page_from(start);
            command.extend(command!["LIMIT", limit.to_string()]);
            if !self.values {
                command.push("KEYSONLY".into());
            }
            let reply = session.read(vec![command])?.pop();
            if let Some(Reply::Error(text)) = &reply {
                bail!("cannot list the keys: {text}");
            }
            let Some(Reply::Array(page)) = reply else {
                bail!("unexpected reply: {}", reply.as_ref().map(reply_text).unwrap_or_default());
            };
            let [next, Reply::Array(found)] = &page[..] else { bail!("the reply is not a range") };
            let lines = if self.values {
                lines_with_values(session, found)?
            } else {
                found.iter().map(|key| key_line(key_bytes(key), session.format)).collect()
            };
            for line in &lines {
                writeln!(out, "{line}")?;
            }
            keys_left = keys_left.saturating_sub(lines.len());
            let Reply::Bulk(next) = next else { break };
            start = next.clone();
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the later of the prefix and `--from`, as an inclusive bound of `RANGE`.
    fn start_bound(&self) -> Bytes {
        let from = self.from.as_deref().unwrap_or_default();
        format!("[{}", from.max(&self.prefix)).into()
    }

    /// Returns the command that reads from `start` to the earlier of the prefix's end and `--to`.
    fn page_from(&self, start: Bytes) -> Command {
        let end = prefix_end(self.prefix.as_bytes());
        match &self.to {
            Some(to) if end.is_none_or(|end| to.as_bytes() < end.as_slice()) => {
                command!["RANGE", start, format!("({to}")]
            }
            // `RANGE [app: (app;` would need the permission for all keys that begin with `app`.
            _ => command!["PREFIX", self.prefix.as_bytes(), "FROM", start],
        }
    }
}

fn key_bytes(key: &Reply) -> &[u8] {
    if let Reply::Bulk(bytes) = key { bytes } else { &[] }
}

/// Formats a page in which keys and values alternate. The value of a collection is nil.
fn lines_with_values(session: &mut Session, found: &[Reply]) -> Result<Vec<String>> {
    let (pairs, _) = found.as_chunks();
    let mut types = collection_types(session, pairs)?.into_iter();
    let mut lines = Vec::new();
    for [key, value] in pairs {
        let key = key_bytes(key);
        if let Reply::Bulk(value) = value {
            lines.push(string_line(key, value, session.format));
            continue;
        }
        let Some(Reply::Status(type_name)) = types.next() else { bail!("the reply is not a type") };
        let has_changed_since_page = type_name == "none" || type_name == "string";
        if !has_changed_since_page {
            lines.push(collection_line(key, &type_name, session.format));
        } else if let Reply::Bulk(value) = session.execute(command!["GET", key])? {
            lines.push(string_line(key, &value, session.format));
        }
    }
    Ok(lines)
}

/// Returns the reply to `TYPE` for each key whose value is nil.
fn collection_types(session: &mut Session, pairs: &[[Reply; 2]]) -> Result<Vec<Reply>> {
    let collections = pairs.iter().filter(|[_, value]| *value == Reply::Nil);
    let commands: Vec<_> = collections.map(|[key, _]| command!["TYPE", key_bytes(key)]).collect();
    if commands.is_empty() { Ok(Vec::new()) } else { session.read(commands) }
}

fn key_line(key: &[u8], format: OutputFormat) -> String {
    match format {
        OutputFormat::Text => plain(key),
        OutputFormat::Json => json!({ "key": bytes_json(key) }).to_string(),
    }
}

fn collection_line(key: &[u8], type_name: &str, format: OutputFormat) -> String {
    match format {
        OutputFormat::Text => format!("{}\t({type_name})", plain(key)),
        OutputFormat::Json => {
            json!({ "key": bytes_json(key), "type": type_name, "value": null }).to_string()
        }
    }
}

fn string_line(key: &[u8], value: &[u8], format: OutputFormat) -> String {
    match format {
        OutputFormat::Text if looks_like_type(value) => {
            format!("{}\t{}", plain(key), quoted(value))
        }
        OutputFormat::Text => format!("{}\t{}", plain(key), plain(value)),
        OutputFormat::Json => {
            json!({ "key": bytes_json(key), "value": bytes_json(value) }).to_string()
        }
    }
}

/// Returns whether a string such as `(hash)` needs quotes to differ from a collection's line.
fn looks_like_type(value: &[u8]) -> bool {
    matches!(value, [b'(', name @ .., b')'] if Collection::named(name).is_some())
}
