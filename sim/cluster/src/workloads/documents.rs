//! Records tokens in two JSON documents and a Bloom filter, in one transaction or script.
//!
//! The documents grow beyond their packed form, and the filter by several layers. At each read all
//! three keys must have the same tokens, each once, and among them every acknowledged one.

use super::client::{Client, Failure, Outcome, parts, words};
use super::{Verdict, Workload, lock};
use squall_api::features::{CROSS_PARTITION, MODULE_TYPES};
use std::collections::BTreeSet;
use std::sync::Mutex;

/// An array of the tokens; an object with a member for each; a filter.
const KEYS: [&str; 3] = ["doc:log", "doc:index", "doc:filter"];
const RECORD: &str = "redis.call('JSON.SET', KEYS[1], '$', '[]', 'NX') \
    redis.call('JSON.ARRAPPEND', KEYS[1], '$', '\"' .. ARGV[1] .. '\"') \
    redis.call('JSON.MERGE', KEYS[2], '$', '{\"' .. ARGV[1] .. '\":[0.5]}') \
    redis.call('BF.INSERT', KEYS[3], 'CAPACITY', 4, 'ITEMS', ARGV[1])";

const _: () = assert!(CROSS_PARTITION <= MODULE_TYPES);

#[derive(Default)]
struct Tokens {
    acknowledged: BTreeSet<String>,
    refused: BTreeSet<String>,
}

impl Tokens {
    /// `required` were acknowledged before the read.
    fn check(&self, required: &BTreeSet<String>, log: &[String], index: &[String]) -> Verdict {
        require!(log == index, "one document has the tokens {log:?}, and the other {index:?}");
        let found = BTreeSet::from_iter(log.iter().cloned());
        require!(found.len() == log.len(), "a token was recorded twice: {log:?}");
        require!(found.is_superset(required), "{log:?} lacks one of the tokens {required:?}");
        require!(found.is_disjoint(&self.refused), "{log:?} has a token that was refused");
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Documents(Mutex<Tokens>);

impl Documents {
    fn record(&self, client: &mut Client) -> Verdict {
        let (token, [log, index, filter]) = (client.token(), KEYS);
        let outcome = match client.random.chance(0.3) {
            true => client.call(&["EVAL", RECORD, "3", log, index, filter, &token])?,
            false => client.transaction(&[
                &["JSON.SET", log, "$", "[]", "NX"],
                &["JSON.ARRAPPEND", log, "$", &format!("\"{token}\"")],
                &["JSON.MERGE", index, "$", &format!("{{\"{token}\":[0.5]}}")],
                &["JSON.NUMPOWBY", index, "$.*[0]", "1.01"],
                &["BF.INSERT", filter, "CAPACITY", "4", "ITEMS", &token],
            ])?,
        };
        match outcome {
            Ok(_) => _ = lock(&self.0).acknowledged.insert(token),
            Err(Failure::Refused) => _ = lock(&self.0).refused.insert(token),
            Err(Failure::Unknown) => {}
        }
        Ok(())
    }

    fn read(&self, client: &mut Client) -> Verdict<Outcome<()>> {
        let ([log, index, filter], required) = (KEYS, lock(&self.0).acknowledged.clone());
        let reply = match client.transaction(&[&["JSON.RESP", log], &["JSON.OBJKEYS", index]])? {
            Ok(reply) => reply,
            Err(failure) => return Ok(Err(failure)),
        };
        let [log, index] = parts(&reply)?;
        // The reply of `JSON.RESP` begins with the bracket.
        lock(&self.0).check(&required, log.get(1..).unwrap_or_default(), &index)?;
        if index.is_empty() {
            return Ok(Ok(()));
        }
        let search = ["BF.MEXISTS", filter].into_iter().chain(index.iter().map(String::as_str));
        let found = client.call(&Vec::from_iter(search))?;
        let has_all = found.iter().flat_map(words).all(|flag| flag == "1");
        require!(has_all, "the filter lacks one of the tokens {index:?}");
        Ok(found.map(drop))
    }
}

/// Below their level the commands are refused, which the other workload of the seed need not be.
fn has_types(client: &Client) -> bool {
    client.cluster.checker.level() >= MODULE_TYPES
}

impl Workload for Documents {
    fn clients(&self) -> usize {
        2
    }

    fn step(&self, _: usize, client: &mut Client) -> Verdict {
        client.pause(1_500);
        client.crosses_slots = true;
        match (has_types(client), client.random.chance(0.8)) {
            (false, _) => Ok(()),
            (true, true) => self.record(client),
            (true, false) => self.read(client).map(drop),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        client.crosses_slots = true;
        if has_types(client) { client.retry(|client| self.read(client)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_repeated_lost_and_refused_tokens_are_rejected() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(String::from));
        let tokens = Tokens { refused: list("r").into_iter().collect(), ..Tokens::default() };
        let required = list("a").into_iter().collect();
        let cases = [("a b", "a b"), ("a b", "a"), ("a a", "a a"), ("b", "b"), ("a r", "a r")];
        let passed =
            cases.map(|(log, index)| tokens.check(&required, &list(log), &list(index)).is_ok());
        assert_eq!(passed, [true, false, false, false, false]);
    }
}
