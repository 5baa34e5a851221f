//! Wall clocks that are years ahead.

use std::time::UNIX_EPOCH;

use crate::harness::wall_clock::{Time, WallClock};
use crate::harness::{Cluster, Redis, Reply, eventually, http_get};

/// Starts node 1 with a clock that is ahead until it is set right.
pub fn start_ahead(cluster: &mut Cluster) -> WallClock {
    let clock = WallClock::of(cluster, 1);
    clock.set(Time::Ahead);
    clock.start_node(cluster, &[]);
    clock
}

/// Checks the key `hour`, which was set to live for one, and new keys.
fn check_lifetimes(redis: &mut Redis) {
    let at = (UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600).to_string();
    assert_eq!(redis.call(&["SET", "at", "x", "EXAT", &at]), Reply::ok());
    assert_eq!(redis.call(&["EXPIRETIME", "at"]).integer().to_string(), at);
    for key in ["hour", "at"] {
        let left = redis.call(&["TTL", key]).integer();
        assert!((3000..3700).contains(&left), "{key}: {left}");
    }
    assert_eq!(redis.call(&["SET", "brief", "x", "PX", "50"]), Reply::ok());
    eventually("a new key expires", || (redis.call(&["GET", "brief"]) == Reply::Nil).then_some(()));
}

#[test]
fn one_wrong_clock_is_outvoted_and_reported() {
    let mut cluster = Cluster::prepare(&[]);
    start_ahead(&mut cluster);
    (2..=3).for_each(|id| cluster.start_node(id));
    let mut redis = cluster.redis(2);
    assert_eq!(redis.call(&["SET", "hour", "x", "EX", "3600"]), Reply::ok());
    for leader in [1, 3] {
        cluster.make_leader(leader);
        check_lifetimes(&mut redis);
    }
    assert!(cluster.kvctl_ok(&["status"]).contains("node 1: its clock is 315"));
    assert!(
        http_get(cluster.admin_address(1), "/metrics")
            .unwrap()
            .1
            .contains("squall_clock_offset_seconds 315")
    );
    eventually("the node logs it", || {
        cluster.log("node-1").contains("off the cluster's time").then_some(())
    });
}

#[test]
fn cluster_returns_from_the_future_with_its_lifetimes() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    let clock = start_ahead(&mut cluster);
    assert_eq!(cluster.redis(1).call(&["SET", "hour", "x", "EX", "3600"]), Reply::ok());
    clock.set(Time::Right);
    eventually("the time is corrected", || {
        (cluster.status(1)?["clock_is_off"] == false).then_some(())
    });
    check_lifetimes(&mut cluster.redis(1));
    cluster.kvctl_ok(&["compact"]);
    cluster.kill_all();
    cluster.start_all();
    check_lifetimes(&mut cluster.redis(1));
}
