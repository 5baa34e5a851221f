//! Wall clocks that are years ahead.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::harness::{Cluster, Redis, Reply, eventually, http_get};

/// Starts node 1 with a clock that is ahead until the returned file is removed.
pub fn start_ahead(cluster: &mut Cluster) -> PathBuf {
    let [library, switch] =
        ["clock.so", "ahead"].map(|name| cluster.data_dir().with_file_name(name));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/wall_clock.c");
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", source, "-o"])
            .arg(&library)
            .status()
            .unwrap()
            .success()
    );
    fs::write(&switch, "").unwrap();
    cluster.start_node_under(
        1,
        &[
            "env",
            &format!("LD_PRELOAD={}", library.display()),
            &format!("CLOCK_AHEAD={}", switch.display()),
        ],
    );
    switch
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
    let switch = start_ahead(&mut cluster);
    assert_eq!(cluster.redis(1).call(&["SET", "hour", "x", "EX", "3600"]), Reply::ok());
    fs::remove_file(switch).unwrap();
    eventually("the time is corrected", || {
        (cluster.status(1)?["clock_is_off"] == false).then_some(())
    });
    check_lifetimes(&mut cluster.redis(1));
    cluster.kvctl_ok(&["compact"]);
    cluster.kill_all();
    cluster.start_all();
    check_lifetimes(&mut cluster.redis(1));
}
