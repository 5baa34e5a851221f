//! A lock with fencing numbers, made of scripts. Also scripts that a limit stops, and random
//! commands for the comparison of replicas. The scripts declare no keys, and all have one hash tag.

use super::client::{Client, Failure, Outcome, words};
use super::{LIMIT_STEPS, Verdict, Workload, lock};
use redis::Value;
use std::collections::BTreeSet;
use std::sync::Mutex;

/// Returns the fencing number, or nil if the lock is held.
const ACQUIRE: &str = "return redis.call('SET', '{m}lock', ARGV[1], 'NX', 'PX', 700) \
                       and redis.call('INCR', '{m}fence')";
/// Returns the latest fencing number, or nil if the lock has expired.
const RELEASE: &str = "if redis.call('GET', '{m}lock') ~= ARGV[1] then return end \
                       redis.call('DEL', '{m}lock') return tonumber(redis.call('GET', '{m}fence'))";
const ENDLESS: &str = "redis.call('RPUSH', '{m}unseen-undone', 1) redis.call('INCR', '{m}fence') \
                       redis.call('SPOP', '{m}pool') redis.call('DEL', '{m}lock') \
                       while true do end";
const RANDOM: &str = "for _ = 1, 3 do redis.call('SADD', '{m}pool', 'm' .. math.random(30)) end \
                      local member = redis.call('SPOP', '{m}pool') \
                      redis.call('HSET', '{m}drawn', member, math.random()) \
                      redis.call('HPEXPIRE', '{m}drawn', math.random(3000), 'FIELDS', 1, member)";

#[derive(Default)]
struct Fences {
    granted: BTreeSet<i64>,
    /// Requests for the lock with an unknown outcome.
    unknown: usize,
}

impl Fences {
    fn latest(&self) -> i64 {
        self.granted.last().copied().unwrap_or(0)
    }

    /// `before` was the latest number when the request began.
    fn grant(&mut self, fence: i64, before: i64) -> Verdict {
        require!(self.granted.insert(fence), "fencing number {fence} was granted twice");
        require!(fence > before, "fencing number {fence} was granted after {before}");
        Ok(())
    }

    fn check(&self, counter: i64) -> Verdict {
        let range = self.latest()..=(self.granted.len() + self.unknown) as i64;
        require!(range.contains(&counter), "the fencing counter is {counter}, outside {range:?}");
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Locks {
    fences: Mutex<Fences>,
    /// The digests of the loaded scripts whose `EVALSHA` was refused, perhaps with `NOSCRIPT`.
    refused: Mutex<Vec<String>>,
}

impl Locks {
    /// Takes the lock by `EVAL` or `EVALSHA`, and releases it.
    fn hold(&self, client: &mut Client, command: &str, script: &str) -> Verdict<Outcome> {
        let (holder, before) = (client.token(), lock(&self.fences).latest());
        let outcome = client.call(&[command, script, "0", &holder])?;
        match &outcome {
            &Ok(Value::Int(fence)) => {
                lock(&self.fences).grant(fence, before)?;
                client.pause(300);
                if let Ok(Value::Int(latest)) = client.call(&["EVAL", RELEASE, "0", &holder])? {
                    require!(
                        latest == fence,
                        "fencing number {latest} was drawn while {fence} held the lock"
                    );
                }
            }
            Ok(Value::Nil) | Err(Failure::Refused) => {}
            Ok(reply) => return Err(format!("the lock's script returned {reply:?}")),
            Err(Failure::Unknown) => lock(&self.fences).unknown += 1,
        }
        Ok(outcome)
    }
}

impl Workload for Locks {
    fn clients(&self) -> usize {
        3
    }

    fn setup(&self) -> &[&[&str]] {
        &[LIMIT_STEPS]
    }

    fn step(&self, _: usize, client: &mut Client) -> Verdict {
        client.pause(1_800);
        match client.random.below(12) {
            0 => client.call(&["EVAL", ENDLESS, "0"]).map(drop),
            1 => client.call(&["SPOP", "{m}pool", "2"]).map(drop),
            2 | 3 => client.call(&["EVAL", RANDOM, "0"]).map(drop),
            4 => {
                // The text is new, so the next node knows it only through the log.
                let script = format!("{ACQUIRE} -- {}", client.token());
                let Ok(digest) = client.call(&["SCRIPT", "LOAD", &script])? else { return Ok(()) };
                client.change_node();
                let digest = words(&digest).concat();
                if self.hold(client, "EVALSHA", &digest)? == Err(Failure::Refused) {
                    lock(&self.refused).push(digest);
                }
                Ok(())
            }
            _ => self.hold(client, "EVAL", ACQUIRE).map(drop),
        }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        for digest in std::mem::take(&mut *lock(&self.refused)) {
            let ran = client.retry(|client| self.hold(client, "EVALSHA", &digest));
            ran.map_err(|error| format!("the loaded script {digest} does not run: {error}"))?;
        }
        let exists = client.retry(|client| client.call(&["EXISTS", "{m}unseen-undone"]))?;
        require!(exists == Value::Int(0), "a script that hit its limit has left a key");
        let counter = client.retry(|client| client.call(&["GET", "{m}fence"]))?;
        lock(&self.fences).check(words(&counter).concat().parse().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_reject_repeated_late_and_unexplained_numbers() {
        let mut fences = Fences { unknown: 2, ..Fences::default() };
        assert!(fences.grant(3, 0).is_ok() && fences.grant(1, 0).is_ok());
        assert_eq!(
            [2, 3, 4, 5].map(|counter| fences.check(counter).is_ok()),
            [false, true, true, false]
        );
        assert!(fences.grant(3, 0).is_err() && fences.grant(2, 3).is_err());
    }
}
