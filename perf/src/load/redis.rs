//! The Redis protocol for the load generator: one command with changing keys, and its replies.

use super::protocol::Protocol;
use anyhow::{Context, bail};
use std::io::Write;

/// A command. The word `{value}` stands for the value, and `{key}` at a word's end for the key.
#[derive(Debug)]
pub struct Template(Vec<Word>);

#[derive(Debug)]
enum Word {
    /// A fixed word, as a bulk string.
    Encoded(Vec<u8>),
    Key {
        prefix: String,
    },
    Value,
}

impl Template {
    pub fn new(command: &str) -> Self {
        let word = |word: &str| match word.strip_suffix("{key}") {
            Some(prefix) => Word::Key { prefix: prefix.into() },
            None if word == "{value}" => Word::Value,
            None => Word::Encoded(format!("${}\r\n{word}\r\n", word.len()).into()),
        };
        Self(command.split_whitespace().map(word).collect())
    }

    fn encode(&self, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        // Writing to memory cannot fail.
        let _ = write!(out, "*{}\r\n", self.0.len());
        for word in &self.0 {
            match word {
                Word::Encoded(bytes) => out.extend_from_slice(bytes),
                Word::Key { prefix } => argument(prefix.as_bytes(), key, out),
                Word::Value => argument(b"", value, out),
            }
        }
    }
}

fn argument(prefix: &[u8], bytes: &[u8], out: &mut Vec<u8>) {
    let _ = write!(out, "${}\r\n", prefix.len() + bytes.len());
    out.extend_from_slice(prefix);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Replies arrive in the order of the requests. An error or a nil is a failure.
#[derive(Debug)]
pub struct Redis {
    command: Template,
    /// Replaces `command` in so many percent of the requests.
    other: Option<(Template, u8)>,
    /// The commands that follow each batch. With any, only one batch is in flight.
    waits: Vec<Template>,
    /// Request numbers: `answered <= ended <= pushed`.
    pushed: u32,
    ended: u32,
    answered: u32,
    /// The outcomes so far of the batch's requests, and then of its `waits`.
    outcomes: Vec<bool>,
}

impl Redis {
    /// With `replicas`, a request ends when the primary and so many replicas have synced it.
    pub fn new(command: Template, replicas: Option<u8>) -> Self {
        // Each of the two makes the replicas report once. A replica reports before it syncs, so
        // `WAITAOF` alone would wait for another client's request, or up to a second.
        let waits =
            replicas.map(|count| [format!("WAIT {count} 0"), format!("WAITAOF 1 {count} 0")]);
        let waits = waits.iter().flatten().map(|wait| Template::new(wait)).collect();
        Self { command, other: None, waits, pushed: 0, ended: 0, answered: 0, outcomes: Vec::new() }
    }

    /// Sends `command` instead in `percent` of the requests, at random.
    pub fn mixed_with(self, command: Template, percent: u8) -> Self {
        Self { other: (percent > 0).then_some((command, percent)), ..self }
    }
}

/// Returns the length and the success of the first reply, or `None` if it is incomplete.
fn reply(input: &[u8]) -> anyhow::Result<Option<(usize, bool)>> {
    let Some(length) = input.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let line = input[..length].strip_suffix(b"\r").context("a line of a reply")?;
    let count = |digits| std::str::from_utf8(digits)?.parse::<usize>().context("a length");
    let mut end = length + 1;
    match line {
        [b'+' | b':', ..] => {}
        b"$-1" | b"*-1" | [b'-', ..] => return Ok(Some((end, false))),
        [b'$', digits @ ..] => end += count(digits)? + 2,
        [b'*', digits @ ..] => {
            for _ in 0..count(digits)? {
                let Some((bytes, _)) = reply(&input[end..])? else { return Ok(None) };
                end += bytes;
            }
        }
        _ => bail!("not a reply: {}", String::from_utf8_lossy(line)),
    }
    Ok((end <= input.len()).then_some((end, true)))
}

impl Protocol for Redis {
    fn open(&mut self, _: &mut Vec<u8>) {}

    fn push(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> u32 {
        let other = self.other.as_ref().filter(|(_, percent)| fastrand::u8(..100) < *percent);
        other.map_or(&self.command, |(command, _)| command).encode(key, value, out);
        self.pushed += 1;
        self.pushed
    }

    fn end_batch(&mut self, out: &mut Vec<u8>) {
        if self.ended < self.pushed {
            self.waits.iter().for_each(|wait| wait.encode(b"", b"", out));
        }
        self.ended = self.pushed;
    }

    fn receive(
        &mut self,
        input: &[u8],
        _: &mut Vec<u8>,
        answered: &mut dyn FnMut(u32, bool),
    ) -> anyhow::Result<usize> {
        let mut at = 0;
        while let Some((bytes, succeeded)) = reply(&input[at..])? {
            at += bytes;
            if self.waits.is_empty() {
                self.answered += 1;
                answered(self.answered, succeeded);
                continue;
            }
            self.outcomes.push(succeeded);
            let requests = (self.ended - self.answered) as usize;
            if self.outcomes.len() == requests + self.waits.len() {
                let is_synced = !self.outcomes[requests..].contains(&false);
                for succeeded in self.outcomes.drain(..).take(requests) {
                    self.answered += 1;
                    answered(self.answered, succeeded && is_synced);
                }
            }
        }
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes consumed and the outcomes.
    fn receive(redis: &mut Redis, input: &[u8]) -> (usize, Vec<(u32, bool)>) {
        let mut outcomes = Vec::new();
        let mut record = |number, succeeded| outcomes.push((number, succeeded));
        (redis.receive(input, &mut Vec::new(), &mut record).expect("all is well"), outcomes)
    }

    #[test]
    fn template_gets_key_and_value() {
        let mut out = Vec::new();
        Template::new("HSET a:{key} f {value}").encode(b"k", b"vv", &mut out);
        assert_eq!(out, b"*4\r\n$4\r\nHSET\r\n$3\r\na:k\r\n$1\r\nf\r\n$2\r\nvv\r\n");
    }

    #[test]
    fn only_complete_replies_are_reported() {
        let mut redis = Redis::new(Template::new("GET {key}"), None);
        let all = b"$2\r\na\n\r\n$-1\r\n-ERR no\r\n+OK\r\n*2\r\n:1\r\n$1\r\na\r\n$1";
        let outcomes = vec![(1, true), (2, false), (3, false), (4, true), (5, true)];
        assert_eq!(receive(&mut redis, all), (all.len() - 2, outcomes));
        assert_eq!(receive(&mut redis, b"$2\r\na\n"), (0, vec![]));
        assert_eq!(receive(&mut redis, b"*2\r\n:1\r\n"), (0, vec![]));
        assert!(redis.receive(b"?\r\n", &mut Vec::new(), &mut |_, _| ()).is_err());
    }

    #[test]
    fn batch_ends_with_the_reply_to_waitaof() {
        let (mut redis, mut out) = (Redis::new(Template::new("PING"), Some(1)), Vec::new());
        redis.push(b"", b"", &mut out);
        redis.push(b"", b"", &mut out);
        redis.end_batch(&mut out);
        redis.end_batch(&mut out);
        assert_eq!(String::from_utf8_lossy(&out).matches("WAITAOF").count(), 1);
        assert_eq!(receive(&mut redis, b"+OK\r\n-ERR no\r\n:1\r\n").1, []);
        assert_eq!(receive(&mut redis, b"*2\r\n:1\r\n:2\r\n").1, [(1, true), (2, false)]);

        redis.push(b"", b"", &mut out);
        redis.end_batch(&mut out);
        assert_eq!(receive(&mut redis, b"+OK\r\n:2\r\n-ERR unknown command\r\n").1, [(3, false)]);
    }
}
