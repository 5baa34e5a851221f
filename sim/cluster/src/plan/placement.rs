//! The steps that change where replicas are: their syntax, and the plans of the profile
//! `placement`. `crate::placement` carries them out.

use super::{
    Fault, Kind, Profile, SPARES, Step, Target, draw_fault, draw_splits, parse_target, parse_time,
    time,
};
use core::fmt;
use squall_sim::{Counted, Random};
use std::time::Duration;

/// The replicas of each partition. A step may raise the number, and none goes below it.
pub const REPLICAS: u8 = 3;

/// A step that concerns the layout, with its syntax in scenario files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementFault {
    /// `start with N racks`: the nodes are in the racks 1 to N in turn, whatever its time is.
    StartRacks(u64),
    /// `grow to N nodes`: adds each host up to this id that is no member, and promotes none.
    Grow(u64),
    /// `move database N`: a replica of one of its partitions, to a node that has none.
    Move(u8),
    /// `move leader of database N`: the same for the replica that leads.
    MoveLeader(u8),
    /// `drain NODE`.
    Drain(Target),
    /// `undrain NODE`.
    Undrain(Target),
    /// `weigh NODE N`: sets its weight.
    Weigh(Target, u32),
    /// `set replicas to N`: of all databases, and at least [`REPLICAS`].
    SetReplicas(u8),
    /// `lose VICTIMS`: their power is off for good. Skipped if a group could lose its majority.
    Lose(Victims),
    /// `lose VICTIMS for TIME`: they return with their disks.
    LoseFor(Victims, Duration),
    /// `forget NODE`: removes it from the members, if it is lost for good.
    Forget(Target),
    /// `expect balance within TIME`: the balancer must come to an end, with no replica missing.
    ExpectBalance(Duration),
    /// `slip with SLIP`.
    Slip(Slip),
}

/// What an operator does carelessly. `crate::slips` says what must hold nevertheless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slip {
    /// `a stale file on nodeN`: it has other settings of the whole cluster, whatever the time is.
    StaleFile(u64),
    /// `a chosen setting`: `kvctl config set`, while the files stay as they are.
    ChooseSetting,
    /// `a size without a unit`: as `partition_bytes_max`.
    SizeWithoutUnit,
    /// `an absent node`: adds one that never starts.
    AbsentNode,
    /// `a hasty wait`: asks once whether the cluster is whole.
    HastyWait,
    /// `a hasty stop of NODE`: asks once whether it may stop, and then restarts it.
    HastyStop(Target),
}

impl fmt::Display for Slip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Slip::StaleFile(id) => write!(f, "a stale file on {}", Target::Node(*id)),
            Slip::ChooseSetting => f.write_str("a chosen setting"),
            Slip::SizeWithoutUnit => f.write_str("a size without a unit"),
            Slip::AbsentNode => f.write_str("an absent node"),
            Slip::HastyWait => f.write_str("a hasty wait"),
            Slip::HastyStop(node) => write!(f, "a hasty stop of {node}"),
        }
    }
}

fn parse_slip(words: &[&str]) -> Option<Slip> {
    Some(match *words {
        ["a", "stale", "file", "on", node] => {
            Slip::StaleFile(node.strip_prefix("node")?.parse().ok()?)
        }
        ["a", "chosen", "setting"] => Slip::ChooseSetting,
        ["a", "size", "without", "a", "unit"] => Slip::SizeWithoutUnit,
        ["an", "absent", "node"] => Slip::AbsentNode,
        ["a", "hasty", "wait"] => Slip::HastyWait,
        ["a", "hasty", "stop", "of", node] => Slip::HastyStop(parse_target(node)?),
        _ => return None,
    })
}

/// Adds slips to half the plans of the profile `placement`.
pub(crate) fn add_slips(
    steps: &mut Vec<Step>,
    profile: Profile,
    length: Duration,
    random: &mut Random,
) {
    if profile != Profile::Placement || random.chance(0.5) {
        return;
    }
    let stale = random.chance(0.5).then(|| Slip::StaleFile(random.below(3) + 1));
    steps.extend(stale.map(|slip| Step {
        at: Duration::ZERO,
        fault: Fault::Placement(PlacementFault::Slip(slip)),
    }));
    for _ in 0..10 {
        let slip = match random.below(12) {
            0 => Slip::ChooseSetting,
            1 => Slip::SizeWithoutUnit,
            2 => Slip::AbsentNode,
            3..8 => Slip::HastyWait,
            _ => Slip::HastyStop(Target::Node(random.below(4) + 1)),
        };
        let at = Duration::from_millis(random.below(length.as_millis() as u64));
        steps.push(Step { at, fault: Fault::Placement(PlacementFault::Slip(slip)) });
    }
    steps.sort_by_key(|step| step.at);
}

/// The nodes that are lost together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victims {
    /// `NODE`.
    One(Target),
    /// `rackN`.
    Rack(u64),
    /// `root-majority`: the root's leader, and just enough of its other voters.
    RootMajority,
}

impl fmt::Display for Victims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Victims::One(node) => node.fmt(f),
            Victims::Rack(number) => write!(f, "rack{number}"),
            Victims::RootMajority => f.write_str("root-majority"),
        }
    }
}

impl fmt::Display for PlacementFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use PlacementFault::*;
        match self {
            StartRacks(count) => write!(f, "start with {count} racks"),
            Grow(count) => write!(f, "grow to {count} nodes"),
            Move(database) => write!(f, "move database {database}"),
            MoveLeader(database) => write!(f, "move leader of database {database}"),
            Drain(node) => write!(f, "drain {node}"),
            Undrain(node) => write!(f, "undrain {node}"),
            Weigh(node, weight) => write!(f, "weigh {node} {weight}"),
            SetReplicas(count) => write!(f, "set replicas to {count}"),
            Lose(victims) => write!(f, "lose {victims}"),
            LoseFor(victims, span) => write!(f, "lose {victims} for {}", time(span)),
            Forget(node) => write!(f, "forget {node}"),
            ExpectBalance(limit) => write!(f, "expect balance within {}", time(limit)),
            Self::Slip(slip) => write!(f, "slip with {slip}"),
        }
    }
}

fn parse_victims(word: &str) -> Option<Victims> {
    match word.strip_prefix("rack") {
        Some(number) => number.parse().ok().map(Victims::Rack),
        None if word == "root-majority" => Some(Victims::RootMajority),
        None => parse_target(word).map(Victims::One),
    }
}

pub(super) fn parse(words: &[&str]) -> Option<PlacementFault> {
    use PlacementFault::*;
    Some(match *words {
        ["start", "with", count, "racks"] => StartRacks(count.parse().ok().filter(|n| *n > 0)?),
        ["grow", "to", count, "nodes"] => Grow(count.parse().ok()?),
        ["move", "database", database] => Move(database.parse().ok()?),
        ["move", "leader", "of", "database", database] => MoveLeader(database.parse().ok()?),
        ["drain", node] => Drain(parse_target(node)?),
        ["undrain", node] => Undrain(parse_target(node)?),
        ["weigh", node, weight] => Weigh(parse_target(node)?, weight.parse().ok()?),
        ["set", "replicas", "to", count] => {
            SetReplicas(count.parse().ok().filter(|count| *count >= REPLICAS)?)
        }
        ["lose", victims] => Lose(parse_victims(victims)?),
        ["lose", victims, "for", time] => LoseFor(parse_victims(victims)?, parse_time(time)?),
        ["slip", "with", ref rest @ ..] => PlacementFault::Slip(parse_slip(rest)?),
        ["forget", node] => Forget(parse_target(node)?),
        ["expect", "balance", "within", time] => ExpectBalance(parse_time(time)?),
        _ => return None,
    })
}

/// Draws a cluster that is split early and grows, its operator's steps, and half the faults of
/// another profile.
pub(super) fn draw(nodes: u64, length: Duration, random: &mut Random) -> Vec<Step> {
    // Mostly few: the cost of a run grows with them.
    let hosts = nodes.max(*random.choice(&[4, 4, 4, 5, 5, 5, 6, 6, 7, 9]));
    let mut steps = match random.below(4) {
        0 => super::draw(Profile::Membership, hosts - SPARES, length, random),
        _ => super::draw(Profile::Swarm, hosts, length, random),
    };
    steps.retain(|_| random.chance(0.5));
    let racks = random.chance(0.5).then(|| *random.choice(&[3, 4, 4, 5]));
    let mut add = |at, fault| steps.push(Step { at, fault: Fault::Placement(fault) });
    if let Some(racks) = racks {
        add(Duration::ZERO, PlacementFault::StartRacks(racks));
    }
    let mut at = random.duration(Duration::from_secs(1)..Duration::from_secs(6));
    add(at, PlacementFault::Grow(hosts));
    // Without a split, the layout only manages the root's voters.
    if random.chance(0.92) {
        let span = if random.chance(0.7) { length / 8 } else { length / 2 };
        steps.extend(draw_splits(nodes, span, random));
    }
    let pause = random.duration(Duration::from_secs(2)..Duration::from_secs(8));
    while at < length {
        at += random.duration(Duration::from_millis(500)..pause * 2);
        steps.extend(draw_change(at, hosts, racks, random));
    }
    steps
}

/// Draws one change, and what interrupts or follows it.
fn draw_change(at: Duration, hosts: u64, racks: Option<u64>, random: &mut Random) -> Vec<Step> {
    use PlacementFault::*;
    let node = match random.below(4) {
        0 => Target::Leader,
        _ => Target::Node(random.below(hosts) + 1),
    };
    let victims = match racks {
        Some(racks) if random.chance(0.4) => Victims::Rack(random.below(racks) + 1),
        _ => Victims::One(node),
    };
    // Workloads use these.
    let database = *random.choice(&[0, 0, 3, 5]);
    // Around `lost_after_ms`, and long enough for the replicas to be made again.
    let span = Duration::from_millis(2_000 + random.below(14_000));
    let (change, sequel) = match random.below(20) {
        0..5 => (Move(database), None),
        5..8 => (MoveLeader(database), None),
        8..11 => (Drain(node), random.chance(0.5).then_some(Undrain(node))),
        11..14 => (LoseFor(victims, span), None),
        14..17 => (Lose(victims), random.chance(0.3).then_some(Forget(node))),
        17 => (LoseFor(Victims::RootMajority, span), None),
        18 => (Weigh(node, *random.choice(&[1, 50, 400])), None),
        _ => (SetReplicas(REPLICAS + 1), Some(SetReplicas(REPLICAS))),
    };
    let mut steps = vec![Step { at, fault: Fault::Placement(change) }];
    steps.extend(sequel.map(|sequel| Step { at: at + span, fault: Fault::Placement(sequel) }));
    if matches!(change, Move(_) | MoveLeader(_) | Drain(_)) {
        for _ in 0..random.below(3) {
            let kind = *random.choice(&DURING_MOVE);
            let delay = random.duration(Duration::ZERO..Duration::from_millis(1_500));
            steps.push(Step { at: at + delay, fault: draw_fault(kind, hosts, random) });
        }
        if random.chance(0.1) {
            let delay = random.duration(Duration::ZERO..Duration::from_millis(1_500));
            steps.push(Step { at: at + delay, fault: Fault::Split(database, 2) });
        }
    }
    steps
}

fn draw_party(random: &mut Random) -> Target {
    *random.choice(&[Target::Source, Target::Destination, Target::PartitionLeader, Target::Leader])
}

const DURING_MOVE: [Kind; 8] = [
    |d| Fault::Kill(draw_party(d.random)),
    |d| Fault::KillInCall(draw_party(d.random), d.random.below(20), Counted::NameCalls),
    |d| Fault::PowerOff(draw_party(d.random), d.time),
    |d| Fault::PowerOffInCall(draw_party(d.random), d.random.below(20), Counted::NameCalls, d.time),
    |d| Fault::Isolate(draw_party(d.random), d.time * 2),
    |d| Fault::FullDisk(Target::Destination, d.time),
    |d| Fault::CutRoot(d.time),
    |_| Fault::Placement(PlacementFault::Lose(Victims::One(Target::Destination))),
];
