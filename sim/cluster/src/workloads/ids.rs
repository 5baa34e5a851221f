//! Unique numbers, from `NEXTID` at the Redis ports and from the real `IdSupply`.
//!
//! Only numbers that a client has received count, so an unknown outcome leaves just a gap.

use super::client::{Client, Outcome, words};
use super::floor::Floor;
use super::{Verdict, Workload, is_working_time, lock};
use squall_client::{IdSupply, KvClient, features};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

const AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Issued {
    /// The end of each range, by its start.
    ranges: BTreeMap<u64, u64>,
    ends: Floor,
}

impl Issued {
    fn record(&mut self, ids: Range<u64>, floor: u64, now: Duration) -> Verdict {
        let below = self.ranges.range(..ids.end).next_back();
        require!(
            below.is_none_or(|(_, end)| *end <= ids.start),
            "ids in {ids:?} were issued twice"
        );
        require!(ids.start >= floor, "id {} was issued after {}", ids.start, floor - 1);
        self.ranges.insert(ids.start, ids.end);
        self.ends.raise(now, ids.end);
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Ids(Mutex<Issued>);

impl Ids {
    /// Several large ranges in one entry take the numbers ahead of the clock.
    fn take_ranges(&self, client: &mut Client) -> Verdict<Outcome<()>> {
        let count = *client.random.choice(&[1, 9_000, KvClient::ID_RANGE_MAX]);
        let command: &[&str] = &["NEXTID", &count.to_string()];
        let mut floor = lock(&self.0).ends.older_than(Duration::ZERO, client.cluster.world.now());
        let outcome = match client.random.chance(0.2) {
            true => client.transaction(&[command; 4])?,
            false => client.call(command)?,
        };
        for word in outcome.iter().flat_map(words) {
            let first: u64 = word.parse().map_err(|_| format!("NEXTID replied {word}"))?;
            lock(&self.0).record(first..first + count, floor, client.cluster.world.now())?;
            floor = first + count;
        }
        Ok(outcome.map(drop))
    }

    fn use_supply(&self, client: &mut Client) -> Verdict {
        let kv_client = KvClient::new(&client.cluster.traffic.config);
        let kv_client = kv_client.map_err(|error| error.to_string())?.with_timeout(AGE_MAX / 2);
        let (supply, mut own_floor) = (IdSupply::new(kv_client).with_age_max(AGE_MAX), 0);
        while is_working_time(&client.cluster) {
            let floor = lock(&self.0).ends.older_than(AGE_MAX, client.cluster.world.now());
            let Ok(id) = supply.next_id() else {
                client.pause(3_000);
                continue;
            };
            lock(&self.0).record(id..id + 1, floor.max(own_floor), client.cluster.world.now())?;
            own_floor = id + 1;
            client.pause(300);
        }
        Ok(())
    }
}

impl Workload for Ids {
    fn clients(&self) -> usize {
        3
    }

    fn level(&self) -> u32 {
        features::USERS
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        client.pause(1_500);
        if number == 0 { self.use_supply(client) } else { self.take_ranges(client).map(drop) }
    }

    fn check(&self, client: &mut Client) -> Verdict {
        client.retry(|client| self.take_ranges(client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_late_ranges_are_rejected() {
        let mut issued = Issued::default();
        let ranges = [(10..20, 0), (5..10, 0), (20..21, 20), (19..20, 0), (0..6, 0), (1..2, 21)];
        let passed = ranges.map(|(ids, floor)| issued.record(ids, floor, Duration::ZERO).is_ok());
        assert_eq!(passed, [true, true, true, false, false, false]);
    }
}
