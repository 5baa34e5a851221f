//! The real `CachingClient`, in processes that freeze, reads counters that another client raises.
//!
//! A write with an unknown outcome can only raise a counter, so it never makes a read look stale.

use super::client::Client;
use super::floor::Floor;
use super::{Verdict, Workload, is_working_time, lock};
use crate::cluster::Cluster;
use redis::Value;
use squall_client::{CacheOptions, CachingClient, features};
use squall_sim::Random;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const KEYS: [&str; 3] = ["cached-0", "cached-1", "cached-2"];

#[derive(Clone, Default)]
pub(super) struct Caches(Arc<Mutex<[Floor; KEYS.len()]>>);

impl Caches {
    fn write(&self, client: &mut Client) -> Verdict {
        client.pause(800);
        let key = client.random.index(KEYS.len());
        if let Ok(Value::Int(count)) = client.call(&["INCR", KEYS[key]])? {
            lock(&self.0)[key].raise(client.cluster.world.now(), count as u64);
        }
        Ok(())
    }

    /// Drops its cache before the idle time: tracking keeps the cluster from quiescing.
    fn read(&self, cluster: &Cluster, mut random: Random) -> Verdict {
        let staleness_max = Duration::from_millis(*random.choice(&[800, 2_000]));
        let options = CacheOptions {
            staleness_max,
            bytes_max: *random.choice(&[450, 1 << 20]),
            node_timeout: Duration::from_secs(*random.choice(&[2, 8])),
            // One attempt for each operation; the pause below is a cheaper backoff.
            timeout: Duration::from_millis(50),
            ..CacheOptions::default()
        };
        let cache = CachingClient::new(&cluster.traffic.config, options);
        while is_working_time(cluster) {
            let pause = Duration::from_millis(if cache.node().is_some() { 200 } else { 1_000 });
            std::thread::sleep(random.duration(Duration::ZERO..pause));
            if random.chance(0.01) {
                read_own_write(&cache, &format!("own-{}", cluster.traffic.token()))?;
            }
            let (key, syncs) = (random.index(KEYS.len()), random.chance(0.03));
            let age = if syncs { Duration::ZERO } else { staleness_max };
            let floor = lock(&self.0)[key].older_than(age, cluster.world.now());
            if (!syncs || cache.sync().is_ok())
                && let Ok(value) = cache.get(KEYS[key])
            {
                let count = String::from_utf8_lossy(&value.unwrap_or_default()).parse();
                let (count, key) = (count.unwrap_or(0_u64), KEYS[key]);
                require!(
                    count >= floor,
                    "a cache served {key} = {count} over {age:?} after {floor} was acknowledged"
                );
            }
        }
        Ok(())
    }
}

/// The key is new, so no earlier write can arrive late.
fn read_own_write(cache: &CachingClient, key: &str) -> Verdict {
    let value = cache.get(key).and_then(|_| cache.put(key, "1")).and_then(|()| cache.get(key));
    require!(!matches!(value, Ok(None)), "a cache missed its own write of {key}");
    Ok(())
}

impl Workload for Caches {
    fn clients(&self) -> usize {
        3
    }

    fn level(&self) -> u32 {
        features::USERS
    }

    fn step(&self, number: usize, client: &mut Client) -> Verdict {
        if number == 0 {
            return self.write(client);
        }
        let (caches, cluster) = (self.clone(), Arc::clone(&client.cluster));
        let random = Random::new(client.random.bits(), "cache");
        let reader = client.cluster.clients[number].start("cache", move || {
            if let Err(violation) = caches.read(&cluster, random) {
                cluster.traffic.fail(violation);
            }
        });
        while reader.exit().is_none() {
            if client.random.chance(0.08) {
                reader.pause();
                client.pause(4_000);
                reader.resume();
            }
            client.pause(1_000);
        }
        Ok(())
    }

    /// Requires a hit. Faults may rightly prevent all hits, so the readers cannot.
    fn check(&self, client: &mut Client) -> Verdict {
        let cache = CachingClient::new(&client.cluster.traffic.config, CacheOptions::default());
        let mut last = Ok(None);
        let has_hit = (0..300).any(|_| {
            client.pause(200);
            last = cache.get(KEYS[0]);
            cache.stats().hits > 0
        });
        require!(has_hit, "without faults a cache has no hit; its last read gave {last:?}");
        Ok(())
    }
}
