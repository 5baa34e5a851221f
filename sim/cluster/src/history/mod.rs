//! The clients' operations by key. `search.rs` checks that those of one key are linearizable.

mod search;

use crate::lock;
use squall_sim::linearizability::{Entry, Verdict};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Each write uses a unique token, so a value identifies the writes that made it.
pub type Token = u32;

/// An operation with its result. The result of a write is `None` if unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Get(Option<Vec<Token>>),
    Set(Token),
    SetIfAbsent(Token, Option<bool>),
    /// The result is the new length in bytes.
    Append(Token, Option<u64>),
    /// Compare-and-swap: the expected value, the new token, and whether they were swapped.
    Swap(Vec<Token>, Token, Option<bool>),
    Delete(Option<bool>),
}

/// Marks a token whose text is long enough to leave memory under any `hot_bytes_max`.
pub const LONG: Token = 1 << 30;

pub fn encode(token: Token) -> String {
    if token & LONG == 0 { format!("{token},") } else { format!("{token:0400},") }
}

/// Returns `None` for a value that no client can have written.
pub fn decode(value: &[u8]) -> Option<Vec<Token>> {
    let text = core::str::from_utf8(value).ok()?.strip_suffix(',')?;
    text.split(',').map(|token| token.parse().ok()).collect()
}

/// A key's operations, each with its client.
type OfKey = Vec<(usize, Entry<Operation>)>;

/// The operations of all clients, timed by a global logical clock.
#[derive(Debug, Default)]
pub struct History(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    moments: u64,
    keys: BTreeMap<String, OfKey>,
    counts: (u64, u64),
}

impl History {
    /// Advances the logical clock.
    pub fn moment(&self) -> u64 {
        let mut recorded = lock(&self.0);
        recorded.moments += 1;
        recorded.moments
    }

    /// Records an operation that has just `returned`, or whose outcome is unknown. Callers omit
    /// refused operations and failed reads.
    pub fn record(
        &self,
        client: usize,
        key: &str,
        operation: Operation,
        called: u64,
        returned: bool,
    ) {
        let returned = returned.then(|| self.moment());
        let mut recorded = lock(&self.0);
        match returned {
            Some(_) => recorded.counts.0 += 1,
            None => recorded.counts.1 += 1,
        }
        let of_key = recorded.keys.entry(key.to_owned()).or_default();
        of_key.push((client, Entry { operation, called, returned }));
    }

    /// Counts the operations with known and with unknown outcome.
    pub fn counts(&self) -> (u64, u64) {
        lock(&self.0).counts
    }

    pub fn keys(&self) -> Vec<String> {
        lock(&self.0).keys.keys().cloned().collect()
    }

    /// Checks every key. Returns the violations, and the keys that reached the step limit.
    pub fn check(&self) -> (Vec<String>, Vec<String>) {
        let recorded = lock(&self.0);
        let (mut illegal, mut undecided) = (Vec::new(), Vec::new());
        for (key, of_key) in &recorded.keys {
            let entries: Vec<Entry<Operation>> =
                of_key.iter().map(|(_, entry)| entry.clone()).collect();
            match search::check(&entries) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided.push(key.clone()),
                Verdict::Illegal { longest } => illegal.push(explain(key, of_key, &longest)),
            }
        }
        (illegal, undecided)
    }
}

/// Lists the operations in call order, with their positions in the longest valid order.
fn explain(key: &str, of_key: &OfKey, longest: &[usize]) -> String {
    let mut lines =
        vec![format!("the operations on {key} are not linearizable (valid prefix numbered):")];
    let mut order: Vec<usize> = (0..of_key.len()).collect();
    order.sort_by_key(|index| of_key[*index].1.called);
    for index in order {
        let (client, Entry { operation, called, returned }) = &of_key[index];
        let place = longest.iter().position(|taken| *taken == index);
        let place = place.map_or_else(String::new, |place| place.to_string());
        let returned = returned.map_or("?".into(), |returned| returned.to_string());
        lines.push(format!("{place:>6}  [{called} .. {returned}] client {client}: {operation:?}"));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_decode_to_their_tokens() {
        assert_eq!(decode(b"1,22,"), Some(vec![1, 22]));
        assert_eq!(decode(b"1,22"), None);
        assert_eq!(decode(b""), None);
    }

    #[test]
    fn an_append_that_ran_twice_and_a_lost_write_are_found() {
        let history = History::default();
        let add = |key: &str, operation: Operation, known: bool| {
            let called = history.moment();
            history.record(0, key, operation, called, known);
        };
        add("good", Operation::Append(1, Some(2)), true);
        add("good", Operation::Append(2, None), false);
        add("good", Operation::Get(Some(vec![1, 2])), true);
        add("good", Operation::SetIfAbsent(3, Some(false)), true);
        add("good", Operation::Delete(Some(true)), true);
        add("twice", Operation::Append(1, None), false);
        add("twice", Operation::Get(Some(vec![1, 1])), true);
        add("lost", Operation::Set(1), true);
        add("lost", Operation::Get(None), true);
        add("overwritten", Operation::Set(1), true);
        add("overwritten", Operation::Swap(vec![1], 2, Some(true)), true);
        add("overwritten", Operation::Swap(vec![1], 3, Some(false)), true);
        add("overwritten", Operation::Swap(vec![1], 4, Some(true)), true);
        let (illegal, undecided) = history.check();
        assert_eq!((illegal.len(), undecided.len()), (3, 0), "{illegal:?}");
        for (text, key) in illegal.iter().zip(["lost", "overwritten", "twice"]) {
            assert!(text.contains(key), "{text}");
        }
        assert_eq!(history.counts(), (11, 2));
    }
}
