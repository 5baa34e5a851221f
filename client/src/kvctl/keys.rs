//! The commands on keys.

use std::io::Write;
use std::process::ExitCode;

use anyhow::bail;
use bytes::Bytes;
use serde_json::json;

use super::output::{bytes_json, plain, print_reply, quoted, reply_text, say};
use super::{Cluster, CommandKind, NOT_DONE};
use crate::{KvClient, Reply, prefix_end};

/// Keys per `RANGE` request.
const PAGE: usize = 1000;
/// The types other than strings, each with the words before and after the key that read it.
const COLLECTIONS: [(&str, &str, &str); 5] = [
    ("hash", "HGETALL", ""),
    ("list", "LRANGE", " 0 -1"),
    ("set", "SMEMBERS", ""),
    ("zset", "ZRANGE", " 0 -1 WITHSCORES"),
    ("stream", "XRANGE", " - +"),
];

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

#[derive(clap::Args)]
pub struct Get {
    /// The key to read.
    key: String,
    /// Print the version and a space first. Every write to the key changes its version.
    #[arg(long)]
    with_version: bool,
}

#[derive(clap::Args)]
pub struct Append {
    /// The key to append to.
    key: String,
    /// What to append.
    value: String,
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

#[derive(clap::Args)]
pub struct List {
    /// Only keys that begin with this.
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
    /// Print the values of strings, too, after a tab; for other keys the type, such as (hash).
    #[arg(long)]
    values: bool,
}

#[derive(clap::Args)]
pub struct Exec {
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// Executes one command and returns its reply.
pub fn execute(cluster: &Cluster, command: Vec<Bytes>) -> anyhow::Result<Reply> {
    let is_read = match cluster.server.find_command(&command) {
        Ok((name, CommandKind::Connection)) => {
            bail!("'{name}' concerns a connection; use redis-cli for it")
        }
        Ok((_, kind)) => kind == CommandKind::Read,
        Err(reply) => return Ok(reply),
    };
    let mut replies = cluster.kv_client()?.execute(vec![command], is_read)?;
    anyhow::ensure!(
        replies.len() == 1,
        "the cluster answered one command with {} replies",
        replies.len()
    );
    Ok(replies.remove(0))
}

/// Executes a command on one key, its first argument. An error reply is a failure.
fn execute_on_key(cluster: &Cluster, command: Vec<Bytes>) -> anyhow::Result<Reply> {
    let key = command[1].clone();
    let reply = execute(cluster, command)?;
    let Reply::Error(text) = &reply else { return Ok(reply) };
    if text.starts_with("WRONGTYPE")
        && let Reply::Status(name) = execute(cluster, vec!["TYPE".into(), key.clone()])?
        && let Some((_, read, range)) = COLLECTIONS.iter().find(|(known, ..)| *known == name)
    {
        let key = plain(&key);
        bail!("'{key}' is a {name}, not a string; read it with `kvctl exec {read} '{key}'{range}`");
    }
    bail!("{}", reply_text(&reply))
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn refuse(cluster: &Cluster, why: &str) -> ExitCode {
    if cluster.json {
        say!("{}", json!({ "done": false, "reason": why }));
    } else {
        eprintln!("kvctl: {why}");
    }
    ExitCode::from(NOT_DONE)
}

fn done(cluster: &Cluster) -> ExitCode {
    if cluster.json {
        say!("{}", json!({ "done": true }));
    }
    ExitCode::SUCCESS
}

impl Put {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let Put { key, value, .. } = &self;
        if let Some(version) = self.if_version {
            let reply =
                execute_on_key(cluster, words(&["EXCAS", key, value, &version.to_string()]))?;
            return Ok(match &reply {
                Reply::Array(items) if items.first() == Some(&Reply::OK) => done(cluster),
                Reply::Array(items) => {
                    let now = items.get(2).map(reply_text).unwrap_or_default();
                    refuse(cluster, &format!("'{key}' has another version now: {now}"))
                }
                Reply::Integer(_) => refuse(cluster, &format!("there is no key '{key}'")),
                other => bail!("{}", reply_text(other)),
            });
        }
        let mut command = words(&["SET", key, value]);
        if self.if_absent {
            command.extend(words(&["NX"]));
        }
        if let Some(expected) = &self.if_value {
            command.extend(words(&["IFEQ", expected]));
        }
        if let Some(seconds) = self.ttl {
            command.extend(words(&["EX", &seconds.to_string()]));
        }
        Ok(match execute_on_key(cluster, command)? {
            Reply::Status(_) => done(cluster),
            Reply::Nil if self.if_absent => {
                refuse(cluster, &format!("there is a key '{key}' already"))
            }
            Reply::Nil => refuse(cluster, &format!("'{key}' does not have that value")),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

impl Get {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let key = &self.key;
        let Reply::Array(found) = execute_on_key(cluster, words(&["EXGET", key]))? else {
            return Ok(refuse(cluster, &format!("there is no key '{key}'")));
        };
        let [Reply::Bulk(value), Reply::Integer(version)] = &found[..] else {
            bail!("unexpected reply: {}", reply_text(&Reply::Array(found)));
        };
        if cluster.json {
            say!("{}", json!({ "key": key, "value": bytes_json(value), "version": version }));
            return Ok(ExitCode::SUCCESS);
        }
        let mut out = std::io::stdout().lock();
        if self.with_version {
            write!(out, "{version} ")?;
        }
        out.write_all(value)?;
        out.write_all(b"\n")?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Append {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        match execute_on_key(cluster, words(&["APPEND", &self.key, &self.value]))? {
            Reply::Integer(bytes) if cluster.json => {
                say!("{}", json!({ "done": true, "bytes": bytes }))
            }
            Reply::Integer(bytes) => say!("{bytes}"),
            other => bail!("{}", reply_text(&other)),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Del {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let key = &self.key;
        let missing = format!("there is no key '{key}'");
        let command = match (&self.if_value, self.if_version) {
            (Some(value), _) => words(&["CAD", key, value]),
            (None, Some(version)) => words(&["EXCAD", key, &version.to_string()]),
            (None, None) => words(&["DEL", key]),
        };
        let is_conditional = self.if_value.is_some() || self.if_version.is_some();
        Ok(match execute_on_key(cluster, command)? {
            Reply::Integer(1) => done(cluster),
            Reply::Integer(0) if is_conditional => {
                refuse(cluster, &format!("'{key}' is not what it should be"))
            }
            Reply::Integer(_) => refuse(cluster, &missing),
            other => bail!("{}", reply_text(&other)),
        })
    }
}

impl List {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let kv_client = cluster.kv_client()?;
        let mut out = std::io::BufWriter::new(std::io::stdout().lock());
        let bound = |kind: &[u8], key: &[u8]| Bytes::from([kind, key].concat());
        let prefix = self.prefix.as_bytes();
        let from = self.from.as_deref().unwrap_or_default().as_bytes();
        let mut from = bound(b"[", from.max(prefix));
        let ends = [prefix_end(prefix), self.to.map(String::into_bytes)];
        let to = ends
            .into_iter()
            .flatten()
            .min()
            .map_or(Bytes::from_static(b"+"), |end| bound(b"(", &end));
        let mut left = self.limit.unwrap_or(usize::MAX);
        while left > 0 {
            let mut command = vec![Bytes::from_static(b"RANGE"), from.clone(), to.clone()];
            command.extend(words(&["LIMIT", &left.min(PAGE).to_string()]));
            if !self.values {
                command.extend(words(&["KEYSONLY"]));
            }
            let reply = kv_client.execute(vec![command], true)?.pop();
            let Some(Reply::Array(page)) = reply else {
                bail!("unexpected reply: {}", reply.as_ref().map(reply_text).unwrap_or_default());
            };
            let [next, Reply::Array(found)] = &page[..] else { bail!("the reply is not a range") };
            let lines = match self.values {
                true => lines_with_values(kv_client, found, cluster.json)?,
                false => found.iter().map(|key| key_line(bulk(key), cluster.json)).collect(),
            };
            left = left.saturating_sub(lines.len());
            lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
            match next {
                Reply::Bulk(next) => from = next.clone(),
                _ => break,
            }
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    }
}

fn bulk(reply: &Reply) -> &[u8] {
    if let Reply::Bulk(bytes) = reply { bytes } else { &[] }
}

fn key_line(key: &[u8], as_json: bool) -> String {
    if as_json { json!({ "key": bytes_json(key) }).to_string() } else { plain(key) }
}

/// Formats a page of `RANGE`, in which the value of a collection is nil.
fn lines_with_values(
    kv_client: &KvClient,
    found: &[Reply],
    as_json: bool,
) -> anyhow::Result<Vec<String>> {
    let pairs = || found.chunks_exact(2).map(|pair| (bulk(&pair[0]), &pair[1]));
    let collections = pairs().filter(|(_, value)| **value == Reply::Nil);
    let requests =
        Vec::from_iter(collections.map(|(key, _)| vec!["TYPE".into(), key.to_vec().into()]));
    let types = if requests.is_empty() { Vec::new() } else { kv_client.execute(requests, true)? };
    let (mut types, mut lines) = (types.into_iter(), Vec::new());
    for (key, value) in pairs() {
        lines.extend(match value {
            Reply::Bulk(value) => Some(string_line(key, value, as_json)),
            _ => match types.next() {
                // The key has changed since the page was read.
                Some(Reply::Status(name)) if name == "none" || name == "string" => {
                    kv_client.get(key)?.map(|value| string_line(key, &value, as_json))
                }
                Some(Reply::Status(name)) if as_json => {
                    Some(json!({ "key": bytes_json(key), "type": name, "value": null }).to_string())
                }
                Some(Reply::Status(name)) => Some(format!("{}\t({name})", plain(key))),
                _ => bail!("the reply is not a type"),
            },
        });
    }
    Ok(lines)
}

fn string_line(key: &[u8], value: &[u8], as_json: bool) -> String {
    if as_json {
        return json!({ "key": bytes_json(key), "value": bytes_json(value) }).to_string();
    }
    let in_brackets = value.strip_prefix(b"(").and_then(|rest| rest.strip_suffix(b")"));
    let looks_like_type = COLLECTIONS.iter().any(|(name, ..)| in_brackets == Some(name.as_bytes()));
    format!("{}\t{}", plain(key), if looks_like_type { quoted(value) } else { plain(value) })
}

impl Exec {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let reply = execute(cluster, self.command.into_iter().map(Bytes::from).collect())?;
        print_reply(&reply, cluster.json);
        Ok(if reply.is_error() { ExitCode::from(super::FAILED) } else { ExitCode::SUCCESS })
    }
}
