//! A stream with a consumer group: each entry is delivered as new once, and stays pending until it
//! is acknowledged.

use super::client::{Client, Failure, Outcome, parts, words};
use super::queues::Ledger;
use super::{Verdict, Workload, lock};
use crate::cluster::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

const KEY: &str = "events";
const GROUP: &str = "group";
/// The only field of an entry. Its value is a token.
const FIELD: &str = "f";
/// Only an entry whose read was undone has been idle for so long: 30 years.
const UNDELIVERED_IDLE_MS: u64 = 946_080_000_000;
/// How far the cluster's time may stray from the world's while all clocks are right.
const TIME_ERROR: Duration = Duration::from_millis(500);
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

/// One `XREADGROUP`, in the world's time.
struct Read {
    began: Duration,
    ended: Option<Duration>,
}

/// Whether a claim is the first delivery of its entry to a client.
#[derive(Debug, PartialEq, Eq)]
enum Claim {
    /// The entry has returned from a silent node.
    First,
    /// It may have overtaken the reply to a read. If the reader's node is then taken for dead, the
    /// read waits again, and the entry stays with its new consumer.
    MaybeFirst,
    Repeated,
}

impl Claim {
    /// Classifies a claim by the entry's row in `XPENDING` just before it, and by how long its
    /// owner had been reading, if it read during the claim.
    fn of([.., idle_ms, deliveries]: &[String; 4], reading: Option<Duration>) -> Self {
        let idle_ms = idle_ms.parse().unwrap_or_default();
        if idle_ms >= UNDELIVERED_IDLE_MS {
            Self::First
        } else if deliveries == "1"
            && reading.is_some_and(|time| time >= Duration::from_millis(idle_ms))
        {
            Self::MaybeFirst
        } else {
            Self::Repeated
        }
    }
}

#[derive(Default)]
pub(super) struct Streams {
    ledger: Mutex<Ledger>,
    acks: Mutex<Acks>,
    /// By consumer.
    reads: Mutex<BTreeMap<String, Vec<Read>>>,
    /// The tokens of each [`Claim::MaybeFirst`].
    overtaken: Mutex<BTreeSet<String>>,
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
        let read = Read { began: client.cluster.world.now(), ended: None };
        lock(&self.reads).entry(consumer.into()).or_default().push(read);
        let outcome = client.call(&line.split(' ').collect::<Vec<_>>())?;
        if let Some(read) = lock(&self.reads).get_mut(consumer).and_then(|reads| reads.last_mut()) {
            read.ended = Some(client.cluster.world.now());
        }
        self.note_unknown(&outcome, count);
        let (ids, tokens) = outcome.map(|reply| entries(&words(&reply))).unwrap_or_default();
        require!(ids.len() <= count, "{line} delivered {ids:?}");
        lock(&self.ledger).taken.extend(tokens);
        Ok(ids)
    }

    /// Returns how much of the cluster's time may have passed since the start of the consumer's
    /// first read that was not over at `moment`.
    fn reading_time(
        &self,
        consumer: &str,
        moment: Duration,
        cluster: &Cluster,
    ) -> Option<Duration> {
        let outlasts = |read: &&Read| read.ended.is_none_or(|end| end >= moment);
        let began = lock(&self.reads).get(consumer)?.iter().find(outlasts)?.began;
        let error = if cluster.sets_clocks { Duration::MAX } else { TIME_ERROR };
        Some((cluster.world.now() - began).saturating_add(error))
    }

    fn note_unknown(&self, outcome: &Outcome, count: usize) {
        if *outcome == Err(Failure::Unknown) {
            lock(&self.ledger).unknown_takes += count;
        }
    }

    /// Takes over idle entries, and returns their ids.
    fn claim(&self, consumer: &str, client: &mut Client) -> Verdict<Vec<String>> {
        let (done, began) = (lock(&self.acks).done.clone(), client.cluster.world.now());
        let outcome = client.transaction(&[
            &["XPENDING", KEY, GROUP, "-", "+", "1000"],
            &["XAUTOCLAIM", KEY, GROUP, consumer, "500", "0", "COUNT", "4"],
        ])?;
        self.note_unknown(&outcome, 4);
        let Ok(reply) = outcome else { return Ok(Vec::new()) };
        let [pending, claimed] = parts(&reply)?;
        let (ids, tokens) = entries(&claimed);
        for (id, token) in ids.iter().zip(tokens) {
            let row = pending.as_chunks().0.iter().find(|row| row[0] == *id);
            let row = row.ok_or(format!("XAUTOCLAIM returned {id}, which was not pending"))?;
            match Claim::of(row, self.reading_time(&row[1], began, &client.cluster)) {
                Claim::First => lock(&self.ledger).taken.push(token),
                Claim::MaybeFirst => _ = lock(&self.overtaken).insert(token),
                Claim::Repeated => {}
            }
        }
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
        let (ledger, overtaken) = (lock(&self.ledger), lock(&self.overtaken));
        ledger.check_found("XRANGE", &tokens, 0)?;
        let (_, mut unread) = entries(&undelivered);
        unread.extend(overtaken.iter().filter(|token| !ledger.taken.contains(token)).cloned());
        ledger.check("XREADGROUP", &unread)?;
        ids.iter().try_for_each(|id| lock(&self.acks).check(id, pending.contains(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_may_be_the_first_delivery_only_during_the_read_that_took_the_entry() {
        let claim = |idle_ms, deliveries, reading_ms: Option<u64>| {
            let row = ["1-0", "a", idle_ms, deliveries].map(String::from);
            Claim::of(&row, reading_ms.map(Duration::from_millis))
        };
        assert_eq!(claim("1767225643937", "0", None), Claim::First);
        assert_eq!(claim("900", "1", Some(1_000)), Claim::MaybeFirst);
        assert_eq!(claim("900", "1", Some(800)), Claim::Repeated);
        assert_eq!(claim("900", "1", None), Claim::Repeated);
        assert_eq!(claim("900", "2", Some(1_000)), Claim::Repeated);
    }

    #[test]
    fn entry_must_be_either_acknowledged_or_pending() {
        let acks = Acks { done: ["1-0".into()].into(), unknown: ["2-0".into()].into() };
        let passes =
            |is_pending| ["1-0", "2-0", "3-0"].map(|id| acks.check(id, is_pending).is_ok());
        assert_eq!((passes(false), passes(true)), ([true, true, false], [false, true, true]));
    }
}
