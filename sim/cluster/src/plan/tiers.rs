//! The steps that concern cold values: their syntax, and their part of each profile's plans.
//! `crate::tiers` carries them out.

use super::{Fault, Profile, Step, Target, parse_target};
use core::fmt;
use squall_sim::Random;
use std::time::Duration;

/// The share of the seeds in which nodes have limits.
const SHARE: f64 = 0.4;

/// A step that concerns `hot_bytes_max`, with its syntax in scenario files. A `start` holds for the
/// whole run, whatever its time is. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TierFault {
    /// `start with hot-bytes drawn`: each start of a node draws its limit, or none.
    StartDrawn,
    /// `start with hot-bytes N`: the limit of all nodes.
    StartAll(u64),
    /// `start nodeN with hot-bytes N`: the limit of one node; 0 keeps its values in memory.
    StartNode(u64, u64),
    /// `rot-values NODE`: flips bits of values in a file, and lets the node run. If it has no
    /// limit, another node takes its place.
    RotValues(Target),
    /// `break-values NODE`: the same with an unreadable sector.
    BreakValues(Target),
}

impl fmt::Display for TierFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use TierFault::*;
        match self {
            StartDrawn => f.write_str("start with hot-bytes drawn"),
            StartAll(bytes) => write!(f, "start with hot-bytes {bytes}"),
            StartNode(id, bytes) => write!(f, "start node{id} with hot-bytes {bytes}"),
            RotValues(node) => write!(f, "rot-values {node}"),
            BreakValues(node) => write!(f, "break-values {node}"),
        }
    }
}

pub(super) fn parse(words: &[&str]) -> Option<TierFault> {
    use TierFault::*;
    Some(match *words {
        ["start", "with", "hot-bytes", "drawn"] => StartDrawn,
        ["start", "with", "hot-bytes", bytes] => StartAll(bytes.parse().ok()?),
        ["start", node, "with", "hot-bytes", bytes] => {
            let Target::Node(id) = parse_target(node)? else { return None };
            StartNode(id, bytes.parse().ok()?)
        }
        ["rot-values", node] => RotValues(parse_target(node)?),
        ["break-values", node] => BreakValues(parse_target(node)?),
        _ => return None,
    })
}

/// Adds limits to some plans, and damage to half of those. With a `random` of its own, the other
/// steps of a seed stay as they are.
pub(crate) fn add_tiers(
    steps: &mut Vec<Step>,
    profile: Profile,
    nodes: u64,
    length: Duration,
    random: &mut Random,
) {
    use Profile::{Archive, Disk, Placement, Split, Swarm};
    if !random.chance(SHARE) {
        return;
    }
    steps.insert(0, Step { at: Duration::ZERO, fault: Fault::Tier(TierFault::StartDrawn) });
    if !matches!(profile, Swarm | Disk | Archive | Split | Placement) || random.chance(0.5) {
        return;
    }
    // The fault atlas would skip the damage of a second node.
    let node = Target::Node(random.below(nodes) + 1);
    for count in 0..=random.below(4) {
        let target = if count == 0 && random.chance(0.3) { Target::Leader } else { node };
        let harm = if random.chance(0.3) { TierFault::BreakValues } else { TierFault::RotValues };
        let at = random.duration(Duration::ZERO..length);
        let place = steps.partition_point(|step| step.at <= at);
        steps.insert(place, Step { at, fault: Fault::Tier(harm(target)) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_through_text() {
        for line in [
            "0ms start with hot-bytes drawn",
            "0ms start with hot-bytes 1",
            "0ms start node2 with hot-bytes 4000",
            "5ms rot-values leader",
            "5ms break-values node3",
        ] {
            assert_eq!(line.parse::<Step>().unwrap().to_string(), line);
        }
        assert!("0s start leader with hot-bytes 1".parse::<Step>().is_err());
    }

    #[test]
    fn over_a_third_of_the_seeds_have_limits() {
        let has_limits = |seed: &u64| {
            let (mut steps, mut random) = (Vec::new(), Random::new(*seed, "tiers"));
            add_tiers(&mut steps, Profile::Net, 3, Duration::from_secs(60), &mut random);
            !steps.is_empty()
        };
        assert!((0..900).filter(has_limits).count() > 300);
    }
}
