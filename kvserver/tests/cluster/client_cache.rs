//! `CachingClient` against real nodes. The simulation checks its bound under all faults.

use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use squall_client::config::Password;
use squall_client::{CacheError, CacheOptions, CachingClient, KvClient};

use crate::harness::{Cluster, Reply, TIMEOUT, eventually};

/// With this lease, only an invalidation explains a new value.
fn options(node: u64) -> CacheOptions {
    CacheOptions {
        first_node: Some(node),
        staleness_max: 10 * TIMEOUT,
        node_timeout: TIMEOUT,
        timeout: TIMEOUT,
        ..CacheOptions::default()
    }
}

fn writer(cluster: &Cluster) -> KvClient {
    KvClient::new(&cluster.config()).unwrap().with_timeout(TIMEOUT)
}

#[track_caller]
fn wait_for_hit(cache: &CachingClient, key: &str, value: Option<&str>) {
    eventually("the value comes from the cache", || {
        let hits = cache.stats().hits;
        let is_equal = cache.get(key).unwrap().as_deref() == value.map(str::as_bytes);
        (is_equal && cache.stats().hits > hits).then_some(())
    });
}

#[test]
fn cache_follows_writes_and_expiry_at_every_node() {
    let cluster = Cluster::start_with_all_features();
    let writer = writer(&cluster);
    for node in cluster.ids() {
        let cache = CachingClient::new(&cluster.config(), options(node));
        wait_for_hit(&cache, "key", None);
        writer.put("key", "pushed").unwrap();
        wait_for_hit(&cache, "key", Some("pushed"));
        for round in 0..20 {
            writer.put("key", round.to_string()).unwrap();
            cache.sync().unwrap();
            assert_eq!(cache.get("key").unwrap().unwrap(), round.to_string());
        }
        cache.put_expiring("key", "brief", Duration::from_millis(100)).unwrap();
        cache.get("key").unwrap();
        eventually("the key expires", || writer.get("key").unwrap().is_none().then_some(()));
        wait_for_hit(&cache, "key", None);
        cache.put("key", "flushed").unwrap();
        wait_for_hit(&cache, "key", Some("flushed"));
        assert_eq!(cluster.redis(1).call(&["FLUSHALL"]), Reply::ok());
        wait_for_hit(&cache, "key", None);
        assert!(cache.stats().invalidations >= 3);
    }
}

#[test]
fn threads_read_their_own_writes_within_the_byte_limit() {
    let cluster = Cluster::start_with_all_features();
    let options = CacheOptions { bytes_max: 2000, ..options(cluster.wait_for_leader() % 3 + 1) };
    let cache = &CachingClient::new(&cluster.config(), options);
    thread::scope(|scope| {
        for (own, other) in [("a", "b"), ("b", "c"), ("c", "a")] {
            scope.spawn(move || {
                for round in 0..50 {
                    cache.put(own, round.to_string()).unwrap();
                    assert_eq!(cache.get(own).unwrap().unwrap(), round.to_string());
                    cache.get(other).unwrap();
                    cache.get(format!("{own}{round}")).unwrap();
                }
                assert!(cache.delete(own).unwrap());
                assert_eq!(cache.get(own).unwrap(), None);
            });
        }
    });
    let stats = cache.stats();
    assert!(stats.evictions > 0 && stats.bytes <= 2000, "{stats:?}");
    assert_eq!(stats.hits + stats.misses, 3 * 151);
}

#[test]
#[ignore = "long: `make test-long`"]
fn cache_leaves_a_frozen_node_and_a_dead_one() {
    let mut cluster = Cluster::start_with_all_features();
    let (staleness_max, node_timeout) = (Duration::from_millis(500), Duration::from_secs(5));
    let follower = cluster.wait_for_leader() % 3 + 1;
    let options = CacheOptions { staleness_max, node_timeout, ..options(follower) };
    let (cache, writer) = (CachingClient::new(&cluster.config(), options), writer(&cluster));
    let node = || eventually("the cache is connected", || cache.sync().ok().and(cache.node()));
    writer.put("key", "first").unwrap();
    wait_for_hit(&cache, "key", Some("first"));

    let frozen = node();
    cluster.signal(frozen, Signal::SIGSTOP);
    writer.put("key", "second").unwrap();
    thread::sleep(staleness_max);
    assert_eq!(cache.get("key").unwrap().unwrap(), "second");
    cluster.signal(frozen, Signal::SIGCONT);

    cluster.make_leader(node());
    wait_for_hit(&cache, "key", Some("second"));
    cluster.kill_node(node());
    eventually("the cache is empty", || (cache.stats().bytes == 0).then_some(()));
    writer.put("key", "third").unwrap();
    assert_eq!(cache.get("key").unwrap().unwrap(), "third");
    wait_for_hit(&cache, "key", Some("third"));
}

#[test]
fn cache_has_only_the_permissions_of_its_user() {
    let cluster = Cluster::start_with_all_features();
    // The rules from docs/rust-client.md.
    let rules = "ACL SETUSER app on >word ~app:* +get +pttl +set +del +revision +ping \
                 +client|tracking";
    assert_eq!(cluster.redis(1).call(&Vec::from_iter(rules.split(' '))), Reply::ok());
    let log_in = |password| {
        let (user, password) = (Some("app".into()), Password::new(password));
        CachingClient::new(&cluster.config(), CacheOptions { user, password, ..options(1) })
    };
    let is_refused = |cache: &CachingClient, key: &str, code: &str| match cache.get(key) {
        Err(CacheError::Refused(text)) => text.starts_with(code),
        _ => false,
    };
    assert!(is_refused(&log_in("wrong"), "app:key", "WRONGPASS"));
    let cache = log_in("word");
    cache.put("app:key", "value").unwrap();
    assert!(is_refused(&cache, "other", "NOPERM"));
    wait_for_hit(&cache, "app:key", Some("value"));
    cluster.redis(2).call(&["ACL", "DELUSER", "app"]);
    eventually("the login ends", || is_refused(&cache, "app:key", "WRONGPASS").then_some(()));
}
