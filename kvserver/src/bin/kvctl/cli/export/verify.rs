//! Compares the target with the view of the cluster that it has received.
//!
//! Both sides serialize each key, so the comparison shares no code with the commands that it
//! checks. The cluster's writes continue meanwhile: its node keeps the view.

use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use squall_client::Reply;
use squall_rdb::Payload;

use super::node::Node;
use super::target::Target;
use crate::cli::Command;
use crate::cli::fingerprint::{Fingerprint, are_equal_documents};
use crate::cli::output::Progress;
use crate::cli::replies::{integer, text};
use crate::cli::words::{MALFORMED, excerpt, number};

/// A batch of either size is full.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_KEYS: usize = 1024;
const ADVICE: &str = "another client has written to the target, or it has lost data";

/// A key as the cluster has it.
struct Expected {
    database: u64,
    key: Bytes,
    expiry_ms: Option<u64>,
    value: Value,
}

enum Value {
    /// The reply of `DUMP`; `None` if the key was deleted.
    Payload(Option<Bytes>),
    /// Of a large value that an earlier comparison has covered.
    Length { command: Bytes, len: i64 },
}

impl Expected {
    fn parse(words: &Command) -> Result<Self> {
        let [database, key, expiry, command, reply] = &words[..] else { bail!(MALFORMED) };
        Ok(Self {
            database: number(database)?,
            key: key.clone(),
            expiry_ms: (!expiry.is_empty()).then(|| number(expiry)).transpose()?,
            value: match &command[..] {
                b"DUMP" => Value::Payload((!reply.is_empty()).then(|| reply.clone())),
                _ => Value::Length { command: command.clone(), len: number(reply)? },
            },
        })
    }

    /// Returns the commands that read the value and the expiry.
    fn commands(&self) -> [Command; 2] {
        let name = match &self.value {
            Value::Payload(_) => b"DUMP",
            Value::Length { command, .. } => &command[..],
        };
        [command![name, self.key], command!["PEXPIRETIME", self.key]]
    }

    /// Compares the replies to those commands, which the target gave before `now_ms`.
    fn check(&self, [value, expiry]: &[Reply; 2], now_ms: u64) -> Result<()> {
        if self.expiry_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return Ok(());
        }
        let fingerprint = |payload: Option<&Bytes>| match payload {
            Some(payload) => Fingerprint::of(&Payload::new(payload, u64::MAX)?, now_ms),
            None => Ok(Fingerprint::default()),
        };
        match &self.value {
            Value::Length { len, .. } => {
                ensure!(integer(value) == Some(*len), "its length differs; {ADVICE}");
            }
            Value::Payload(payload) => {
                let found = if let Reply::Bulk(payload) = value { Some(payload) } else { None };
                let expected = fingerprint(payload.as_ref())?;
                let problem = if found.is_some() { "has another value" } else { "lacks it" };
                let open = |dump| Payload::new(dump, u64::MAX).ok();
                let both = || Some((open(found?)?, open(payload.as_ref()?)?));
                let is_equal = fingerprint(found)? == expected
                    || both().is_some_and(|(found, own)| are_equal_documents(&found, &own));
                ensure!(is_equal, "the target {problem}; {ADVICE}");
                if expected == Fingerprint::default() {
                    return Ok(());
                }
            }
        }
        let expiry_ms = integer(expiry).and_then(|at_ms| u64::try_from(at_ms).ok());
        ensure!(expiry_ms == self.expiry_ms, "its expiry differs; {ADVICE}");
        Ok(())
    }
}

/// Compares the keys that have changed since the last call with this connection to the node, or
/// all. Returns their number.
pub fn compare(node: &mut Node, target: &mut Target, progress: &Progress) -> Result<u64> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut keys = 0;
    let view = node.export(&["CHECKS"], |words| {
        batch_bytes += words.iter().map(Bytes::len).sum::<usize>();
        batch.push(Expected::parse(&words)?);
        keys += 1;
        if batch_bytes >= BATCH_BYTES || batch.len() >= BATCH_KEYS {
            batch_bytes = 0;
            compare_batch(target, &std::mem::take(&mut batch))?;
        }
        Ok(progress.show(format_args!("verifying: {keys} keys"))?)
    })?;
    compare_batch(target, &batch)?;

    // It may have fewer, since keys expire there by themselves.
    for (database, found) in target.info()?.keys_by_database() {
        let expected = view.keys.get(database as usize).copied().unwrap_or(0);
        ensure!(
            found <= expected,
            "database {database} has {found} keys at the target, and {expected} in the cluster; \
             {ADVICE}"
        );
    }
    Ok(keys)
}

fn compare_batch(target: &mut Target, batch: &[Expected]) -> Result<()> {
    for keys in batch.chunk_by(|a, b| a.database == b.database) {
        let mut commands = vec![command!["SELECT", keys[0].database.to_string()]];
        commands.extend(keys.iter().flat_map(Expected::commands));
        let replies = target.execute(&commands)?;
        let now_ms = target_time_ms(target)?;
        for (expected, replies) in keys.iter().zip(replies[1..].as_chunks().0) {
            expected.check(replies, now_ms).with_context(|| {
                format!("at key {} of database {}", excerpt(&expected.key), expected.database)
            })?;
        }
    }
    Ok(())
}

/// Returns the target's time, or this machine's if the target forbids `TIME`. Rounds up.
fn target_time_ms(target: &mut Target) -> Result<u64> {
    if let Reply::Array(time) = target.try_call(command!["TIME"])?
        && let [Some(seconds), Some(us)] =
            [0, 1].map(|at| time.get(at).and_then(text)?.parse::<u64>().ok())
    {
        return Ok(seconds.saturating_mul(1000).saturating_add(us / 1000 + 1));
    }
    Ok(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64 + 1)
}
