//! Checks each rule of the stages on a small map.

use squall_balancer::Action::{ChangeRootVoter, Copy, Drop, Move, Split, TransferLeader};
use squall_balancer::Health::{Down, Lost, Unready};
use squall_balancer::{Action, Cluster, Health, NodeId, Obstacle, Shortage, check_drain, plan};

use crate::executor::{Pace, settle};
use crate::maps::{GIB, add_node, add_partition, cluster, holder, holds, node_mut};
use crate::random::Random;

fn actions(cluster: &Cluster) -> Vec<Action> {
    plan(cluster).steps.iter().map(|step| step.action).collect()
}

/// Returns what an operator reads.
fn texts(cluster: &Cluster) -> Vec<String> {
    let plan = plan(cluster);
    let steps = plan.steps.iter().map(|step| format!("{}: {}", step.action, step.reason));
    steps.chain(plan.obstacles.iter().map(Obstacle::to_string)).collect()
}

fn with_partitions(nodes: usize, holders: &[&[NodeId]]) -> Cluster {
    let mut cluster = cluster(nodes);
    for holders in holders {
        add_partition(&mut cluster, holders);
    }
    cluster
}

fn set_health(cluster: &mut Cluster, nodes: &[NodeId], health: Health) {
    nodes.iter().for_each(|node| node_mut(cluster, *node).health = health);
}

fn set_racks(cluster: &mut Cluster, racks: &str) {
    for (node, rack) in cluster.nodes.iter_mut().zip(racks.chars()) {
        node.rack = Some(rack.into());
    }
}

fn count_led(cluster: &Cluster, database: Option<u8>) -> Vec<usize> {
    let partitions = cluster.partitions.iter().filter(|p| p.divided_database == database);
    let count = |id| partitions.clone().filter(|p| p.leader == Some(id)).count();
    cluster.nodes.iter().map(|node| count(node.id)).collect()
}

#[test]
fn cluster_with_fewer_nodes_than_replicas_needs_nothing() {
    for cluster in [cluster(0), cluster(1), with_partitions(2, &[&[1, 2]])] {
        assert_eq!(plan(&cluster), Default::default());
    }
}

#[test]
fn doubling_three_nodes_halves_their_bytes_and_evens_the_leaders() {
    for partitions in [4, 8, 12, 16] {
        for bytes in [1 << 16, 20 << 20, 4 * GIB] {
            for (seed, pace) in (0..).zip([Pace::Whole, Pace::Piecemeal, Pace::Piecemeal]) {
                let mut cluster = cluster(6);
                add_partition(&mut cluster, &[1, 2, 3]).bytes = 0;
                for _ in 0..partitions {
                    let partition = add_partition(&mut cluster, &[1, 2, 3]);
                    (partition.divided_database, partition.bytes) = (Some(0), bytes);
                }
                let outcome = settle(&mut cluster, pace, &mut Random(seed));
                assert_eq!(outcome.copies as u64, partitions * 3 / 2);
                for node in 1..=6 {
                    let held = cluster.partitions.iter().filter(|p| holds(p, node));
                    assert!(10 * held.map(|p| p.bytes).sum::<u64>() <= 6 * partitions * bytes);
                }
                let (whole, divided) = (count_led(&cluster, None), count_led(&cluster, Some(0)));
                let totals = whole.iter().zip(&divided).map(|(a, b)| a + b);
                assert!(totals.clone().max().unwrap() <= totals.min().unwrap() + 1);
            }
        }
    }
}

#[test]
fn small_replicas_of_several_databases_even_out_in_total() {
    for nodes in 4..=9 {
        for partitions in 2..=16 {
            for pace in [Pace::Whole, Pace::Piecemeal] {
                let mut cluster = with_partitions(nodes, &vec![&[1, 2, 3][..]; 1 + partitions]);
                for partition in &mut cluster.partitions {
                    (partition.divided_database, partition.bytes) =
                        ((partition.id > 0).then_some(0), 1 << 20);
                }
                settle(&mut cluster, pace, &mut Random(0));
                let count = |id| cluster.partitions.iter().filter(|p| holds(p, id)).count();
                let counts = Vec::from_iter(cluster.nodes.iter().map(|node| count(node.id)));
                let least = counts.iter().min().unwrap();
                assert!(counts.iter().all(|count| *count <= least + 1), "{counts:?}");
            }
        }
    }
}

#[test]
fn partition_with_the_fewest_replicas_is_repaired_first() {
    let mut cluster = with_partitions(5, &[&[1, 2, 5], &[3]]);
    set_health(&mut cluster, &[5], Lost);
    assert_eq!(
        texts(&cluster),
        [
            "copy partition 1 to node 4: it has 1 of 3 replicas at that site",
            "move partition 0 from node 5 to node 3: node 5 is lost",
            "copy partition 1 to node 1: it has 2 of 3 replicas at that site",
        ]
    );
}

#[test]
fn former_member_is_replaced_at_the_site_that_lacks_a_replica() {
    let mut cluster = with_partitions(7, &[&[1, 2, 3, 5, 6, 99], &[2, 4, 99, 5, 6, 7]]);
    cluster.nodes[4..].iter_mut().for_each(|node| node.standby_site = Some("east".into()));
    let expected = [Move { partition: 1, from: 99, to: 1 }, Move { partition: 0, from: 99, to: 7 }];
    assert_eq!(actions(&cluster), expected);
}

#[test]
fn lost_replica_that_no_node_can_take_is_one_obstacle() {
    let mut cluster = with_partitions(4, &[&[1, 2, 4], &[2, 1, 4]]);
    set_health(&mut cluster, &[4], Lost);
    node_mut(&mut cluster, 3).capacity_bytes = Some(GIB + GIB / 20);
    assert_eq!(
        texts(&cluster),
        ["node 4 is lost, and no node can take its replica of partition 0 (1.0 GiB) for lack of \
          space: free some, or add a node"]
    );
}

#[test]
fn lost_majority_is_an_obstacle() {
    let mut cluster = with_partitions(9, &[&[1, 8, 9]]);
    set_health(&mut cluster, &[8, 9], Lost);
    assert_eq!(
        texts(&cluster),
        ["partition 0 has no quorum, so its replicas cannot change: start nodes 8, 9, or see \
          `kvctl partition recover --help` if the quorum is permanently lost"]
    );
    let mut cluster = with_partitions(9, &[]);
    set_health(&mut cluster, &[1, 2], Lost);
    assert_eq!(actions(&cluster), []);
    assert_eq!(plan(&cluster).obstacles, [Obstacle::NoRootMajority { missing: vec![1, 2] }]);
}

#[test]
fn third_of_the_nodes_missing_stops_everything() {
    let mut cluster = with_partitions(7, &[&[1, 2, 5], &[1, 2, 6]]);
    set_health(&mut cluster, &[5, 7], Lost);
    set_health(&mut cluster, &[6], Down);
    let outage = Obstacle::Outage { site: None, missing: vec![5, 6], nodes: 6 };
    assert_eq!((actions(&cluster), plan(&cluster).obstacles), (vec![], vec![outage]));
    add_node(&mut cluster);
    assert_eq!(actions(&cluster), [Move { partition: 0, from: 5, to: 3 }]);
}

#[test]
fn recovered_partition_gets_its_replicas_during_an_outage() {
    let mut cluster = with_partitions(5, &[&[1], &[1, 2, 4], &[2, 3, 5]]);
    set_health(&mut cluster, &[4, 5], Down);
    assert_eq!(actions(&cluster), [Copy { partition: 0, to: 3 }, Copy { partition: 0, to: 2 }]);
}

#[test]
fn outage_of_a_standby_site_stops_only_that_site() {
    let mut cluster = with_partitions(5, &[&[1, 2, 4]]);
    cluster.nodes[3..].iter_mut().for_each(|node| node.standby_site = Some("east".into()));
    set_health(&mut cluster, &[4], Lost);
    let outage = Obstacle::Outage { site: Some("east".into()), missing: vec![4], nodes: 2 };
    assert_eq!(actions(&cluster), [Copy { partition: 0, to: 3 }]);
    assert_eq!(plan(&cluster).obstacles, [outage]);
}

#[test]
fn drain_moves_pinned_replicas_and_passes_on_leaders_that_cannot_move() {
    let mut cluster = with_partitions(4, &[&[4, 1, 2]]);
    cluster.partitions[0].holders[0].is_pinned = true;
    node_mut(&mut cluster, 4).is_draining = true;
    assert_eq!(actions(&cluster), [Move { partition: 0, from: 4, to: 3 }]);
    set_health(&mut cluster, &[3], Unready);
    let shortage = Shortage::Readiness { node: 3 };
    assert_eq!(actions(&cluster), [TransferLeader { partition: 0, from: 4, to: 1 }]);
    assert_eq!(
        plan(&cluster).obstacles,
        [Obstacle::BlockedDrain { node: 4, partition: 0, shortage }]
    );
}

#[test]
fn drain_check_counts_nodes_space_and_other_drains() {
    let blocked = |shortage| Err(Obstacle::BlockedDrain { node: 5, partition: 1, shortage });
    let mut cluster = with_partitions(5, &[&[1, 2, 4], &[1, 2, 5]]);
    node_mut(&mut cluster, 3).capacity_bytes = Some(2 * GIB);
    node_mut(&mut cluster, 4).capacity_bytes = Some(GIB);
    set_health(&mut cluster, &[3], Unready);
    assert_eq!(check_drain(&cluster, 5), Ok(()));
    node_mut(&mut cluster, 4).is_draining = true;
    cluster.partitions[1].is_busy = true;
    assert_eq!(check_drain(&cluster, 5), blocked(Shortage::Space { bytes: GIB }));
    cluster.partitions[1].holders.push(holder(3));
    node_mut(&mut cluster, 3).capacity_bytes = None;
    assert_eq!(check_drain(&cluster, 5), Ok(()));
    cluster.partitions[1].replicas = 4;
    assert_eq!(check_drain(&cluster, 5), blocked(Shortage::Nodes));
    assert_eq!(check_drain(&cluster, 6), Err(Obstacle::UnknownNode { node: 6 }));
}

#[test]
fn drain_check_keeps_the_target_of_another_drain() {
    let mut cluster = with_partitions(5, &[&[1, 2, 3, 4]]);
    cluster.partitions[0].replicas = 4;
    node_mut(&mut cluster, 4).is_draining = true;
    assert_eq!(check_drain(&cluster, 5), Err(Obstacle::NeededForDrain { node: 5, other: 4 }));
}

#[test]
fn drain_check_protects_the_root() {
    let too_few = |node| Err(Obstacle::TooFewNodesForRoot { node, remaining: 2, wanted: 3 });
    assert_eq!(check_drain(&cluster(1), 1), Err(Obstacle::LastRootVoter { node: 1 }));
    assert_eq!(check_drain(&cluster(3), 1), too_few(1));
    let mut cluster = cluster(4);
    assert_eq!(check_drain(&cluster, 1), Ok(()));
    node_mut(&mut cluster, 1).is_draining = true;
    assert_eq!(check_drain(&cluster, 4), too_few(4));
}

#[test]
fn surplus_goes_from_down_draining_crowded_or_heavy_nodes() {
    let dropped = |change: fn(&mut Cluster)| {
        let mut cluster = with_partitions(4, &[&[1, 2, 3, 4], &[3]]);
        (cluster.partitions[1].replicas, cluster.partitions[1].is_busy) = (1, true);
        cluster.root_voters_min = 1;
        change(&mut cluster);
        let from = |action| if let Drop { from, .. } = action { Some(from) } else { None };
        Vec::from_iter(actions(&cluster).into_iter().filter_map(from))
    };
    assert_eq!(dropped(|_| ()), [3]);
    assert_eq!(dropped(|cluster| cluster.partitions[0].holders[2].is_pinned = true), [4]);
    assert_eq!(dropped(|cluster| set_racks(cluster, "aabc")), [2]);
    assert_eq!(dropped(|cluster| cluster.nodes[0].is_draining = true), [1]);
    assert_eq!(dropped(|cluster| set_health(cluster, &[2], Down)), [2]);
    assert_eq!(dropped(|cluster| set_health(cluster, &[1, 2], Unready)), []);
}

#[test]
fn root_keeps_its_voters_in_separate_racks() {
    let change = |from, to| vec![ChangeRootVoter { from, to }];
    let mut cluster = cluster(5);
    set_racks(&mut cluster, "abbbc");
    assert_eq!(actions(&cluster), change(Some(3), Some(5)));
    set_health(&mut cluster, &[1], Down);
    assert_eq!(actions(&cluster), []);
    set_health(&mut cluster, &[1], Lost);
    assert_eq!(actions(&cluster), change(Some(1), Some(5)));
    set_health(&mut cluster, &[4, 5], Unready);
    assert_eq!(plan(&cluster).obstacles, [Obstacle::IrreplaceableRootVoter { node: 1 }]);
    node_mut(&mut cluster, 4).votes_in_root = true;
    assert_eq!(actions(&cluster), change(Some(1), None));
}

#[test]
fn root_promotes_learners_of_the_active_site() {
    let mut cluster = cluster(1);
    add_node(&mut cluster).standby_site = Some("east".into());
    (0..3).for_each(|_| _ = add_node(&mut cluster));
    assert_eq!(actions(&cluster), [3, 4].map(|to| ChangeRootVoter { from: None, to: Some(to) }));
}

#[test]
fn only_calm_partitions_move_or_change_leaders_voluntarily() {
    let steps = |change: fn(&mut Cluster)| {
        let mut cluster = with_partitions(8, &[&[4, 5, 6][..]; 4]);
        set_racks(&mut cluster, "abcddefg");
        change(&mut cluster);
        actions(&cluster)
    };
    assert!(steps(|_| ()).len() >= 4);
    assert_eq!(steps(|c| c.partitions.iter_mut().for_each(|p| p.is_busy = true)), []);
    assert_eq!(steps(|c| c.partitions.iter_mut().for_each(|p| p.leader = None)), []);
    assert_eq!(steps(|c| set_health(c, &[6], Down)), []);
    let pinned = steps(|cluster| {
        let holders = cluster.partitions.iter_mut().flat_map(|partition| &mut partition.holders);
        holders.for_each(|holder| holder.is_pinned = true);
    });
    assert!(matches!(pinned[..], [TransferLeader { .. }, TransferLeader { .. }]));
}

#[test]
fn leaders_pass_along_a_path_of_current_replicas() {
    let mut cluster = with_partitions(3, &[&[1, 2], &[1], &[2, 3], &[3]]);
    cluster
        .partitions
        .iter_mut()
        .for_each(|partition| partition.replicas = partition.holders.len());
    cluster.partitions[3].leader = None;
    let transfer = |partition, from, to| TransferLeader { partition, from, to };
    assert_eq!(actions(&cluster), [transfer(0, 1, 2), transfer(2, 2, 3)]);
    cluster.partitions[2].holders[1].is_current = false;
    assert_eq!(actions(&cluster), []);
}

#[test]
fn leaders_even_out_within_each_divided_database() {
    for other in [None, Some(1)] {
        let (first, second, third) = (&[1, 2, 3][..], &[2, 3, 1][..], &[3, 1, 2][..]);
        let mut cluster = with_partitions(3, &[[first; 3], [second; 3], [third; 3]].concat());
        for partition in &mut cluster.partitions {
            partition.divided_database = if partition.id < 3 { Some(0) } else { other };
        }
        settle(&mut cluster, Pace::Piecemeal, &mut Random(0));
        assert_eq!(count_led(&cluster, Some(0)), [1, 1, 1]);
        assert_eq!(count_led(&cluster, other), [2, 2, 2]);
    }
}

#[test]
fn large_partitions_separate_and_small_ones_stay() {
    let separate = |bytes| {
        let mut cluster = with_partitions(2, &[&[1], &[1], &[1], &[2], &[2], &[2]]);
        for partition in &mut cluster.partitions {
            (partition.replicas, partition.bytes) = (1, if partition.id < 2 { bytes } else { 0 });
        }
        settle(&mut cluster, Pace::Piecemeal, &mut Random(0));
        cluster.partitions[0].holders != cluster.partitions[1].holders
    };
    assert!(separate(8 * GIB));
    assert!(!separate(30 << 20));
}

#[test]
fn moves_follow_weights_respect_capacity_and_spare_leaders() {
    let mut cluster = with_partitions(4, &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(4));
    let sources = |cluster: &Cluster| {
        let source = |action| match action {
            Move { partition, from, to: 4 } => Some((partition as usize, from)),
            _ => None,
        };
        Vec::from_iter(actions(cluster).into_iter().filter_map(source))
    };
    assert_eq!(sources(&cluster).len(), 9);
    node_mut(&mut cluster, 4).weight = 2;
    assert_eq!(sources(&cluster).len(), 12);
    node_mut(&mut cluster, 4).capacity_bytes = Some(5 * GIB);
    assert_eq!(sources(&cluster).len(), 4);
    assert!(sources(&cluster).iter().all(|&(p, from)| cluster.partitions[p].leader != Some(from)));
}

#[test]
fn database_splits_if_a_partition_and_the_mean_are_large() {
    let divided = |gib: [u64; 3]| {
        let mut cluster = with_partitions(3, &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
        cluster.partition_bytes_max = Some(8 * GIB);
        for (partition, gib) in cluster.partitions.iter_mut().zip(gib) {
            (partition.divided_database, partition.bytes) = (Some(2), gib * GIB);
        }
        cluster
    };
    assert_eq!(actions(&divided([8, 8, 8])), []);
    assert_eq!(actions(&divided([10, 1, 1])), []);
    let mut cluster = divided([9, 2, 2]);
    cluster.partitions_max = 6;
    assert_eq!(actions(&cluster), [Split { database: 2, count: 6 }]);
    cluster.partitions[2].is_busy = true;
    assert_eq!(actions(&cluster), []);
    cluster.partitions_max = 5;
    let obstacle = Obstacle::TooManyPartitions { database: 2, partitions_max: 5 };
    assert_eq!(plan(&cluster).obstacles, [obstacle]);
}
