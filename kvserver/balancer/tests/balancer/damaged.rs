//! Checks that each step is safe in maps with any mix of failures, which need not come to rest.

use squall_balancer::Health::{Down, Lost, Unready, Up};
use squall_balancer::{Action, Cluster, Health, NodeId, Partition, check_drain, plan};

use crate::maps::{self, GIB, add_partition, holder, holds, is_usable, node};
use crate::random::Random;

/// The highest id is that of a former member.
fn damaged_cluster(random: &mut Random) -> Cluster {
    let mut cluster = maps::cluster(random.below(12));
    for node in &mut cluster.nodes {
        node.health = random.pick(&[Up, Up, Up, Up, Up, Up, Unready, Down, Lost]);
        node.is_draining = random.below(6) == 0;
        node.rack = random.pick(&[None, Some("a"), Some("b")]).map(Into::into);
        node.weight = random.pick(&[1, 1, 2, u32::MAX]);
        node.capacity_bytes = random.pick(&[None, None, Some(0), Some(4 * GIB)]);
    }
    let ids = 1..=cluster.nodes.len() as NodeId + 1;
    for _ in 0..random.below(10) {
        let holders: Vec<_> = ids.clone().filter(|_| random.below(2) == 0).collect();
        let partition = add_partition(&mut cluster, &holders);
        partition.replicas = random.pick(&[1, 2, 3, 5]);
        partition.bytes = random.pick(&[0, GIB, GIB, GIB, u64::MAX]);
        partition.divided_database = random.pick(&[None, Some(0), Some(255)]);
    }
    cluster
}

fn has_majority(cluster: &Cluster, partition: &Partition, states: &[Health]) -> bool {
    let nodes = cluster.nodes.iter().filter(|node| holds(partition, node.id));
    2 * nodes.filter(|node| states.contains(&node.health)).count() > partition.holders.len()
}

#[test]
fn no_step_endangers_a_partition() {
    let mut changes = 0;
    for seed in 0..3000 {
        let before = damaged_cluster(&mut Random(seed));
        let _ = check_drain(&before, 1).map_err(|obstacle| obstacle.to_string());
        let mut cluster = before.clone();
        for step in plan(&before).steps {
            let (id, from, to) = match step.action {
                Action::Copy { partition, to } => (partition, None, Some(to)),
                Action::Move { partition, from, to } => (partition, Some(from), Some(to)),
                Action::Drop { partition, from } => (partition, Some(from), None),
                _ => continue,
            };
            let old = &before.partitions[id as usize];
            assert!(has_majority(&before, old, &[Up, Unready]), "seed {seed}: {step:?}");
            assert!(from.is_none_or(|from| holds(old, from)), "seed {seed}: {step:?}");
            let partition = &mut cluster.partitions[id as usize];
            partition.holders.retain(|holder| Some(holder.node) != from);
            let is_safe = match to {
                Some(to) => {
                    partition.holders.push(holder(to));
                    let held = cluster.partitions.iter().filter(|partition| holds(partition, to));
                    let bytes = held.fold(0, |sum: u64, p| sum.saturating_add(p.bytes));
                    let target = node(&before, to);
                    let fits = target.capacity_bytes.is_none_or(|capacity| bytes <= capacity);
                    is_usable(target) && !holds(old, to) && fits
                }
                None => {
                    partition.holders.len() >= partition.replicas
                        && has_majority(&before, partition, &[Up])
                }
            };
            assert!(is_safe, "seed {seed}: {step:?}");
            changes += 1;
        }
    }
    assert!(changes > 3000, "only {changes} steps were checked");
}
