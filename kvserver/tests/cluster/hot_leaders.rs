//! The balancer separates the leaders of the partitions that have the load.

use squall_api::partitions::{Overview, key_slot};

use crate::harness::{Cluster, eventually};

pub fn leader_of(overview: &Overview, key: &str) -> Option<u64> {
    let slot = key_slot(key.as_bytes());
    overview.partitions.iter().find(|view| view.partition.scope.has(0, slot))?.leader
}

#[test]
#[ignore = "long: `make test-long`"]
fn two_hot_partitions_of_one_leader_get_two() {
    let cluster = Cluster::start(&["partitions=6"]);
    assert_eq!(cluster.redis(1).run("SET k 1"), "OK");
    let calm = cluster.wait_for_balance();
    let sixth = |key: &str| usize::from(key_slot(key.as_bytes())) * 6 / 16_384;
    let is_neighbour =
        |key: &String| sixth(key) != sixth("k") && leader_of(&calm, key) == leader_of(&calm, "k");
    let neighbour = (0..1000).map(|key| key.to_string()).find(is_neighbour).unwrap();

    let keys = ["k", &neighbour].into_iter().cycle().take(4000);
    let pipeline = Vec::from_iter(keys.map(|key| vec!["GET".to_owned(), key.to_owned()]));
    let mut redis = cluster.redis(1);
    eventually("the partitions have different leaders", || {
        (0..5).for_each(|_| assert_eq!(redis.pipeline(&pipeline).unwrap()[0].text(), "1"));
        let overview = cluster.admin().overview().ok()?;
        (leader_of(&overview, "k")? != leader_of(&overview, &neighbour)?).then_some(())
    });
}
