//! Queues with blocked consumers: each element is taken once.

use super::client::{Client, Failure, Outcome, parts, words};
use super::{Verdict, Workload, lock};
use squall_api::features::CROSS_PARTITION;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

const PRODUCERS: usize = 2;
const CONSUMERS_PER_QUEUE: usize = 2;
/// The consumers' command, the database and the key. Two databases share a key's name.
const QUEUES: [(&str, u8, &str); 3] =
    [("BLPOP", 0, "jobs"), ("BLMOVE", 3, "jobs"), ("BZPOPMIN", 0, "ranked")];
/// The destination of `BLMOVE`, after the hash tag that puts it in the queue's slot.
const MOVED: &str = "unseen-moved";

/// What went into a queue, and what came out.
#[derive(Default)]
pub(super) struct Ledger {
    pub offered: BTreeMap<String, Outcome<()>>,
    pub taken: Vec<String>,
    /// How many elements the requests with an unknown outcome may have taken.
    pub unknown_takes: usize,
}

impl Ledger {
    /// Checks that the elements are taken or `left`.
    pub fn check(&self, name: &str, left: &[String]) -> Verdict {
        self.check_found(name, &[&self.taken, left].concat(), self.unknown_takes)
    }

    /// Checks that `found` has each acknowledged element once, apart from `lost_max` of them.
    pub fn check_found(&self, name: &str, found: &[String], lost_max: usize) -> Verdict {
        let mut seen = BTreeSet::new();
        for element in found {
            require!(seen.insert(element), "{name}: element {element} appears twice");
            let may_exist =
                matches!(self.offered.get(element), Some(Ok(()) | Err(Failure::Unknown)));
            require!(may_exist, "{name}: element {element} was refused or never added");
        }
        let is_lost = |element: &&String| self.offered[*element].is_ok() && !seen.contains(element);
        let lost: Vec<_> = self.offered.keys().filter(is_lost).collect();
        require!(
            lost.len() <= lost_max,
            "{name}: unknown outcomes explain {lost_max} of the lost elements {lost:?}"
        );
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Queues([Mutex<Ledger>; QUEUES.len()]);

impl Queues {
    fn produce(&self, client: &mut Client) -> Verdict {
        client.pause(1_200);
        let queue = client.random.index(QUEUES.len());
        let (pop, database, key) = QUEUES[queue];
        let elements = [client.token(), client.token()];
        let [first, second] = elements.each_ref().map(|element| match pop {
            "BZPOPMIN" => vec!["ZADD", key, "1.5", element],
            _ => vec!["RPUSH", key, element],
        });
        client.database = database;
        let (count, outcome) = match client.random.below(4) {
            0 => (2, client.transaction(&[&first, &second])?),
            1 => (
                1,
                client.call(
                    &[&["EVAL", "return redis.call(unpack(ARGV))", "0"], &first[..]].concat(),
                )?,
            ),
            _ => (1, client.call(&first)?),
        };
        let outcome = outcome.map(drop);
        lock(&self.0[queue])
            .offered
            .extend(elements.into_iter().take(count).map(|element| (element, outcome)));
        Ok(())
    }

    fn consume(&self, queue: usize, client: &mut Client) -> Verdict {
        client.pause(800);
        let (pop, database, key) = QUEUES[queue];
        let mut seconds = *client.random.choice(&["0.1", "1", "4", "4"]);
        if pop == "BLMOVE" && client.random.chance(0.1) {
            // The client leaves while it waits.
            (seconds, client.next_timeout) = ("0", Some(Duration::from_millis(300)));
        }
        client.database = database;
        client.crosses_slots =
            client.cluster.checker.level() >= CROSS_PARTITION && client.random.chance(0.5);
        let tag = if client.crosses_slots { client.token() } else { key.to_owned() };
        let (moved, empty) = (format!("{{{key}}}{MOVED}"), format!("{{{tag}}}empty"));
        let (position, outcome) = match pop {
            "BLMOVE" => (0, client.call(&[pop, key, &moved, "LEFT", "RIGHT", seconds])?),
            _ => (1, client.call(&[pop, &empty, key, seconds])?),
        };
        let ledger = &mut *lock(&self.0[queue]);
        match outcome {
            Ok(reply) => ledger.taken.extend(words(&reply).into_iter().nth(position)),
            Err(failure) => ledger.unknown_takes += usize::from(failure == Failure::Unknown),
        }
        Ok(())
    }
}

impl Workload for Queues {
    fn clients(&self) -> usize {
        PRODUCERS + CONSUMERS_PER_QUEUE * QUEUES.len()
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        match number.checked_sub(PRODUCERS) {
            Some(consumer) => self.consume(consumer / CONSUMERS_PER_QUEUE, client),
            None => self.produce(client),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        for ((pop, database, key), ledger) in QUEUES.into_iter().zip(&self.0) {
            let range = if pop == "BZPOPMIN" { "ZRANGE" } else { "LRANGE" };
            let moved = format!("{{{key}}}{MOVED}");
            let reads: [&[&str]; 2] = [&[range, key, "0", "-1"], &["LRANGE", &moved, "0", "-1"]];
            client.database = database;
            let [left, moved] = parts(&client.retry(|client| client.transaction(&reads))?)?;
            lock(ledger).check(pop, &left)?;
            if pop == "BLMOVE" {
                lock(ledger).check_found(pop, &[left, moved].concat(), 0)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_rejects_lost_repeated_and_refused_elements() {
        let passes = |taken: &str, left: &str, unknown_takes| {
            let list = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
            let outcomes = [Ok(()), Ok(()), Err(Failure::Unknown), Err(Failure::Refused)];
            let offered = list("abur").into_iter().zip(outcomes).collect();
            Ledger { offered, taken: list(taken), unknown_takes }.check("", &list(left)).is_ok()
        };
        assert!(passes("a", "b", 0) && passes("au", "b", 0) && passes("a", "", 1));
        assert!(!passes("a", "", 0) && !passes("u", "", 1), "lost");
        assert!(!passes("aa", "b", 9) && !passes("ab", "b", 9), "repeated");
        assert!(!passes("ab", "r", 9) && !passes("ab", "x", 9), "never added");
    }
}
