//! The leaders of hot partitions spread by their rates, and come to rest.

use squall_balancer::{Action, Cluster, NodeId, plan};

use crate::executor::{Pace, settle};
use crate::maps::{add_partition, cluster, node_mut};
use crate::random::Random;

/// Three nodes, which have each of these partitions of one database: its leader, and its rate.
fn led_by(partitions: &[(NodeId, Option<u64>)]) -> Cluster {
    let mut cluster = cluster(3);
    for &(leader, hot_rate) in partitions {
        let partition = add_partition(&mut cluster, &[1, 2, 3]);
        (partition.leader, partition.hot_rate) = (Some(leader), hot_rate);
        partition.divided_database = Some(0);
    }
    cluster
}

/// Returns the rate and the number of leaders of each node.
fn loads(cluster: &Cluster) -> Vec<(u64, usize)> {
    let of_node = |id| {
        let led = || cluster.partitions.iter().filter(move |it| it.leader == Some(id));
        (led().filter_map(|it| it.hot_rate).sum(), led().count())
    };
    cluster.nodes.iter().map(|node| of_node(node.id)).collect()
}

#[test]
fn two_hot_partitions_part_and_the_counts_stay_even() {
    let (hot, warm) = (Some(9000), Some(4000));
    let mut cluster = led_by(&[(1, hot), (1, warm), (2, None), (2, None), (3, None), (3, None)]);
    let first = &plan(&cluster).steps.into_iter().find(|it| it.reason.to_string().contains("hot"));
    assert_eq!(
        first.as_ref().unwrap().reason.to_string(),
        "the hot partitions that these nodes lead get 13000 and 0 commands a second"
    );
    settle(&mut cluster, Pace::Whole, &mut Random(1));
    let mut loads = loads(&cluster);
    loads.sort_unstable();
    assert_eq!(loads, [(0, 2), (4000, 2), (9000, 2)]);
}

#[test]
fn lone_hot_partition_stays_and_others_even_out_the_counts() {
    let mut cluster = led_by(&[(1, Some(50_000)), (1, None), (1, None)]);
    settle(&mut cluster, Pace::Whole, &mut Random(1));
    assert_eq!(loads(&cluster), [(50_000, 1), (0, 1), (0, 1)]);
}

#[test]
fn hot_partition_leaves_a_draining_node() {
    let mut cluster = led_by(&[(1, Some(50_000)), (2, Some(50_000)), (3, Some(50_000))]);
    node_mut(&mut cluster, 1).is_draining = true;
    let is_transfer = |action| matches!(action, Action::TransferLeader { from: 1, .. });
    assert!(plan(&cluster).steps.iter().any(|step| is_transfer(step.action)));
}

#[test]
fn rates_that_fluctuate_end_the_transfers() {
    for seed in 0..300 {
        let random = &mut Random(seed);
        let nodes = 3 + random.below(6);
        let mut cluster = cluster(nodes);
        for _ in 0..2 + random.below(24) {
            let first = random.below(nodes);
            let holders = [0, 1, 2].map(|next| ((first + next) % nodes) as NodeId + 1);
            let partition = add_partition(&mut cluster, &holders);
            partition.holders.iter_mut().for_each(|holder| holder.is_pinned = true);
            partition.hot_rate =
                (random.below(2) == 0).then(|| 10_000 + random.below(30_000) as u64);
        }
        let rates = Vec::from_iter(cluster.partitions.iter().map(|it| it.hot_rate));
        let transfers = Vec::from_iter((0..400).map(|_| {
            for (partition, rate) in cluster.partitions.iter_mut().zip(&rates) {
                let factor = random.between(0.97, 1.03);
                partition.hot_rate = rate.map(|rate| (rate as f64 * factor) as u64);
            }
            let steps = plan(&cluster).steps;
            for step in &steps {
                let Action::TransferLeader { partition, to, .. } = step.action else {
                    panic!("seed {seed}: {step:?}")
                };
                cluster.partitions[partition as usize].leader = Some(to);
            }
            steps.len()
        }));
        // A gap near the margin may be closed late, but once.
        let (all, late): (usize, usize) = (transfers.iter().sum(), transfers[40..].iter().sum());
        assert!(all <= 2 * rates.len() && late <= 6, "seed {seed}: {transfers:?}");
    }
}
