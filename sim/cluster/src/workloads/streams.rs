//! A stream with a consumer group: each entry is delivered as new once, and stays pending until it
//! is acknowledged.

use super::client::{Client, Failure, Outcome, parts, words};
use super::queues::Ledger;
use super::{Verdict, Workload, lock};
use std::collections::BTreeSet;
use std::sync::Mutex;

const KEY: &str = "events";
const GROUP: &str = "group";
/// The only field of an entry. Its value is a token.
const FIELD: &str = "f";
/// Only an entry whose read was undone has been idle for so long: 30 years.
const UNDELIVERED_IDLE_MS: &str = "946080000000";
const PRODUCERS: usize = 2;
const CONSUMERS: [&str; 3] = ["a", "b", "c"];

/// The ids that were given to `XACK`, by its outcome.
#[derive(Default)]
struct Acks {
    done: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

impl Acks {
    /// Checks the final state of a delivered entry.
    fn check(&self, id: &str, is_pending: bool) -> Verdict {
        let is_done = self.done.contains(id);
        require!(!(is_done && is_pending), "stream entry {id} is acknowledged and pending");
        let is_explained = is_done || is_pending || self.unknown.contains(id);
        require!(is_explained, "stream entry {id} is neither acknowledged nor pending");
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Streams {
    ledger: Mutex<Ledger>,
    acks: Mutex<Acks>,
}

/// Returns the ids and the tokens of the entries in a reply.
fn entries(words: &[String]) -> (Vec<String>, Vec<String>) {
    words
        .windows(3)
        .filter(|entry| entry[1] == FIELD)
        .map(|entry| (entry[0].clone(), entry[2].clone()))
        .unzip()
}

impl Streams {
    fn produce(&self, client: &mut Client) -> Verdict {
        let tokens = [client.token(), client.token()];
        let [first, second] = tokens.each_ref().map(|token| ["XADD", KEY, "*", FIELD, token]);
        let (count, outcome) = match client.random.chance(0.3) {
            true => (2, client.transaction(&[&first, &second])?.map(drop)),
            false => (1, client.call(&first)?.map(drop)),
        };
        lock(&self.ledger)
            .offered
            .extend(tokens.into_iter().take(count).map(|token| (token, outcome)));
        Ok(())
    }

    /// Reads new entries, and returns their ids.
    fn read(&self, consumer: &str, client: &mut Client) -> Verdict<Vec<String>> {
        let (count, block_ms) =
            (1 + client.random.index(3), *client.random.choice(&["100", "1000", "4000"]));
        let line = format!(
            "XREADGROUP GROUP {GROUP} {consumer} COUNT {count} BLOCK {block_ms} STREAMS {KEY} >"
        );
        let outcome = client.call(&line.split(' ').collect::<Vec<_>>())?;
        self.note_unknown(&outcome, count);
        let (ids, tokens) = outcome.map(|reply| entries(&words(&reply))).unwrap_or_default();
        require!(ids.len() <= count, "{line} delivered {ids:?}");
        lock(&self.ledger).taken.extend(tokens);
        Ok(ids)
    }

    fn note_unknown(&self, outcome: &Outcome, count: usize) {
        if *outcome == Err(Failure::Unknown) {
            lock(&self.ledger).unknown_takes += count;
        }
    }

    /// Takes over idle entries, and returns their ids.
    fn claim(&self, consumer: &str, client: &mut Client) -> Verdict<Vec<String>> {
        let done = lock(&self.acks).done.clone();
        let outcome = client.transaction(&[
            &["XPENDING", KEY, GROUP, "IDLE", UNDELIVERED_IDLE_MS, "-", "+", "1000"],
            &["XAUTOCLAIM", KEY, GROUP, consumer, "500", "0", "COUNT", "4"],
        ])?;
        self.note_unknown(&outcome, 4);
        let Ok(reply) = outcome else { return Ok(Vec::new()) };
        let [undelivered, claimed] = parts(&reply)?;
        let (ids, tokens) = entries(&claimed);
        // The claim is the first delivery of an entry that has returned from a silent node.
        let first = ids.iter().zip(tokens).filter(|(id, _)| undelivered.contains(id));
        lock(&self.ledger).taken.extend(first.map(|(_, token)| token));
        require!(
            !ids.iter().any(|id| done.contains(id)),
            "XAUTOCLAIM returned an acknowledged entry: {ids:?}"
        );
        Ok(ids)
    }

    fn consume(&self, consumer: &str, client: &mut Client) -> Verdict {
        let fetch = if client.random.chance(0.15) { Self::claim } else { Self::read };
        let ids = fetch(self, consumer, client)?;
        if ids.is_empty() || client.random.chance(0.25) {
            return Ok(());
        }
        let command: Vec<_> =
            ["XACK", KEY, GROUP].into_iter().chain(ids.iter().map(String::as_str)).collect();
        match client.call(&command)? {
            Ok(_) => lock(&self.acks).done.extend(ids),
            Err(Failure::Unknown) => lock(&self.acks).unknown.extend(ids),
            Err(Failure::Refused) => {}
        }
        Ok(())
    }
}

impl Workload for Streams {
    fn clients(&self) -> usize {
        PRODUCERS + CONSUMERS.len()
    }

    fn setup(&self) -> &[&[&str]] {
        &[&["XGROUP", "CREATE", KEY, GROUP, "0", "MKSTREAM"]]
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        client.pause(if number < CONSUMERS.len() { 1_200 } else { 2_000 });
        match CONSUMERS.get(number) {
            Some(consumer) => self.consume(consumer, client),
            None => self.produce(client),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        let count = lock(&self.ledger).offered.len();
        let reply = client.retry(|client| {
            let outcome = client.transaction(&[
                &["XREADGROUP", "GROUP", GROUP, "last", "STREAMS", KEY, ">"],
                &["XRANGE", KEY, "-", "+"],
                &["XPENDING", KEY, GROUP, "-", "+", "1000000"],
            ])?;
            self.note_unknown(&outcome, count);
            Ok(outcome)
        })?;
        let [undelivered, all, pending] = parts(&reply)?;
        let (ids, tokens) = entries(&all);
        lock(&self.ledger).check_found("XRANGE", &tokens, 0)?;
        lock(&self.ledger).check("XREADGROUP", &entries(&undelivered).1)?;
        ids.iter().try_for_each(|id| lock(&self.acks).check(id, pending.contains(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_must_be_either_acknowledged_or_pending() {
        let acks = Acks { done: ["1-0".into()].into(), unknown: ["2-0".into()].into() };
        let passes =
            |is_pending| ["1-0", "2-0", "3-0"].map(|id| acks.check(id, is_pending).is_ok());
        assert_eq!((passes(false), passes(true)), ([true, true, false], [false, true, true]));
    }
}
