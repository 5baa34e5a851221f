//! The commands of Redis 7.2 and later for values: through a failover, and during an upgrade.

use crate::blocking::block;
use crate::harness::Cluster;

#[test]
fn claims_and_repeated_messages_outlive_the_leader() {
    let mut cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let follower = leader % 3 + 1;
    let mut redis = cluster.redis(follower);
    let add = "XADD s IDMP producer message * f v";
    let id = redis.run(add);
    redis.run("XGROUP CREATE s g 0; XREADGROUP GROUP g first STREAMS s >");
    let mut patient =
        block(&cluster, follower, "XREADGROUP GROUP g second CLAIM 9999999 BLOCK 0 STREAMS s >");
    cluster.kill_node(leader);
    cluster.wait_for_other_leader(leader);

    assert_eq!(redis.run(add), id);
    assert_eq!(redis.run(&format!("XNACK s g FAIL IDS 1 {id}")), "1");
    assert!(patient.next().starts_with(&format!("[[s [[{id} [f v] ")));
    // No command wakes this one, only the passing of time.
    let claimed = redis.run("XREADGROUP GROUP g third CLAIM 300 BLOCK 0 STREAMS s >");
    assert!(claimed.starts_with(&format!("[[s [[{id} [f v] ")) && claimed.ends_with(" 2]]]]"));
}

#[test]
fn a_later_option_waits_for_the_upgrade() {
    let cluster = Cluster::start(&["feature_level_max=5"]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    let refusal = redis.run("SET k 1 IFNE 2");
    assert!(refusal.contains("level 6"), "{refusal}");
    assert_eq!(redis.run("SET k 1 IFEQ 2; EXISTS k"), "nil, 0");
}
