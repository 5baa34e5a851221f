//! The subset of the Redis protocol that `SET` and `GET` need.

use super::protocol::{Operation, Protocol};
use anyhow::{Context, bail};
use std::io::Write;

/// Replies arrive in the order of the requests.
#[derive(Debug)]
pub struct Redis {
    operation: Operation,
    pushed: u32,
    answered: u32,
}

impl Redis {
    pub fn new(operation: Operation) -> Self {
        Self { operation, pushed: 0, answered: 0 }
    }
}

fn argument(out: &mut Vec<u8>, bytes: &[u8]) {
    // Writing to memory cannot fail.
    let _ = write!(out, "${}\r\n", bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

impl Protocol for Redis {
    fn open(&mut self, _: &mut Vec<u8>) {}

    fn push(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> u32 {
        match self.operation {
            Operation::Put => {
                out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
                argument(out, key);
                argument(out, value);
            }
            Operation::Get => {
                out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
                argument(out, key);
            }
        }
        self.pushed += 1;
        self.pushed
    }

    fn receive(
        &mut self,
        input: &[u8],
        _: &mut Vec<u8>,
        answered: &mut dyn FnMut(u32, bool),
    ) -> anyhow::Result<usize> {
        let mut at = 0;
        while let Some(length) = input[at..].iter().position(|byte| *byte == b'\n') {
            let line = input[at..at + length].strip_suffix(b"\r").context("a line of an answer")?;
            let mut end = at + length + 1;
            let done = match line {
                [b'+', ..] => true,
                b"$-1" | [b'-', ..] => false,
                [b'$', bytes @ ..] => {
                    end += std::str::from_utf8(bytes)?.parse::<usize>().context("a length")? + 2;
                    true
                }
                _ => bail!("no answer to SET or GET: {}", String::from_utf8_lossy(line)),
            };
            if end > input.len() {
                break;
            }
            at = end;
            self.answered += 1;
            answered(self.answered, done);
        }
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_replies_are_reported() {
        let mut redis = Redis::new(Operation::Get);
        let all = b"$2\r\na\n\r\n$-1\r\n-ERR no\r\n+OK\r\n$1";
        let mut told = Vec::new();
        let used =
            redis.receive(all, &mut Vec::new(), &mut |number, done| told.push((number, done)));
        assert_eq!(used.expect("all is well"), all.len() - 2);
        assert_eq!(told, [(1, true), (2, false), (3, false), (4, true)]);
        let part =
            redis.receive(b"$2\r\na\n", &mut Vec::new(), &mut |_, _| panic!("half an answer"));
        assert_eq!(part.expect("all is well"), 0);
        assert!(redis.receive(b"*1\r\n", &mut Vec::new(), &mut |_, _| ()).is_err());
    }
}
