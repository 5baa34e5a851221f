//! The fault schedule of a run, drawn from a seed or parsed from a scenario file.
//!
//! A step is one line, such as `12.5s isolate leader for 3s`. [`Fault`] lists the syntax.

mod placement;
mod tiers;

pub(crate) use self::placement::add_slips;
pub use self::placement::{PlacementFault, REPLICAS, Slip, Victims};
pub use self::tiers::TierFault;
pub(crate) use self::tiers::add_tiers;
use core::fmt;
use core::str::FromStr;
use squall_sim::{Counted, Random};
use std::time::Duration;

/// The node that a step affects. Roles are resolved when the step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A node id, from 1.
    Node(u64),
    /// The most recently elected node.
    Leader,
    /// The first node that is not the leader.
    Follower,
    /// `source`: the node that the operator's latest move or drain takes a replica from.
    Source,
    /// `destination`: the node that gets a replica in that move, or in one of the balancer.
    Destination,
    /// `partition-leader`: the leader of the partition that moves.
    PartitionLeader,
}

/// A fault, an operator action or an expectation, with its syntax in scenario files.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// `kill NODE`: like `kill -9`.
    Kill(Target),
    /// `stop NODE`: a graceful stop, as after SIGTERM. Never drawn.
    Stop(Target),
    /// `kill NODE after N calls`: during the next call. See [`Counted`] for `disk-calls` and
    /// `name-calls`.
    KillInCall(Target, u64, Counted),
    /// `power-off NODE for TIME`: unsynced writes may be lost.
    PowerOff(Target, Duration),
    /// `power-off NODE after N calls for TIME`: during the next call.
    PowerOffInCall(Target, u64, Counted, Duration),
    /// `churn for TIME`: kills, powers off or isolates each new leader.
    Churn(Duration),
    /// `power-off all for TIME`.
    PowerOffAll(Duration),
    /// `pause NODE for TIME`: like SIGSTOP.
    Pause(Target, Duration),
    /// `isolate NODE for TIME`: cuts it off from other nodes, but not from clients.
    Isolate(Target, Duration),
    /// `isolate-clients NODE for TIME`: cuts it off from clients only.
    IsolateClients(Target, Duration),
    /// `drop-outgoing NODE for TIME`: cuts its links to other nodes.
    DropOutgoing(Target, Duration),
    /// `drop-incoming NODE for TIME`: cuts its links from other nodes.
    DropIncoming(Target, Duration),
    /// `unlink A B for TIME`: cuts both links between two nodes.
    Unlink(Target, Target, Duration),
    /// `partition-all for TIME`: cuts all links between nodes.
    PartitionAll(Duration),
    /// `reset NODE`: resets its connections to nodes and clients.
    Reset(Target),
    /// `slow-links N ms for TIME`: sets the latency for nodes and clients.
    SlowLinks(u64, Duration),
    /// `lossy-links N percent for TIME`.
    LossyLinks(u64, Duration),
    /// `slow-disk NODE N times for TIME`.
    SlowDisk(Target, u64, Duration),
    /// `failing-syncs NODE for TIME`.
    FailingSyncs(Target, Duration),
    /// `failing-writes NODE for TIME`.
    FailingWrites(Target, Duration),
    /// `full-disk NODE for TIME`.
    FullDisk(Target, Duration),
    /// `hanging-disk NODE for TIME`: syncs block.
    HangingDisk(Target, Duration),
    /// `failing-reads NODE for TIME`: also kills the node, so that it reads its disk.
    FailingReads(Target, Duration),
    /// `misdirected-reads NODE for TIME`: some reads return other sectors. Also kills the node.
    MisdirectedReads(Target, Duration),
    /// `rot NODE`: flips a bit or breaks a sector in the log or a snapshot. Usually kills the node.
    Rot(Target),
    /// `rot-journal NODE`: kills it, and damages about two thirds of its journal's segments.
    RotJournal(Target),
    /// `clock NODE AHEAD ms DRIFT ppm`: lasts until the next such step.
    Clock(Target, i64, i64),
    /// `wrong-clocks AHEAD ms apart for TIME`: as many nodes as stay a minority get this clock, and
    /// restart cut off from the others. They are voters of one partition, as far as possible.
    WrongClocks(i64, Duration),
    /// `lose partition for TIME`: cuts the power of a majority of one partition's voters, if
    /// another partition keeps its majority. Never drawn.
    LosePartition(Duration),
    /// A check that needs a run without other faults. Never drawn.
    Expect(Expectation),
    /// `transfer to NODE`: transfers leadership.
    Transfer(Target),
    /// `add NODE`: adds a host with an empty disk as a learner, and promotes it.
    Add(Target),
    /// `add-learner NODE`: the same without the promotion. Never drawn.
    AddLearner(Target),
    /// `remove NODE`: skipped if too few healthy voters would remain.
    Remove(Target),
    /// `remove-wrong NODE`: the operator names it instead of a wiped voter. Skipped unless that
    /// would leave no majority.
    RemoveWrong(Target),
    /// `wipe NODE`: replaces its disk with an empty one, without a membership change.
    Wipe(Target),
    /// `expect deletes within TIME`: a delete must succeed, even on full disks.
    ExpectDeletes(Duration),
    /// `expect progress within TIME`: a write must succeed despite the current faults.
    ExpectProgress(Duration),
    /// `restore NODE`: restores a backup on this node only. Never drawn.
    Restore(Target),
    /// `diverge NODE`: restarts it with a state that differs from its peers'. Never drawn.
    Diverge(Target),
    /// `switch site`: makes the standby the active site. Only a run with this step has a standby,
    /// whose nodes follow the others. Never drawn.
    SwitchSite,
    /// `split DATABASE into N`: with 1, the database stays whole and gets a partition of its own.
    Split(u8, usize),
    /// `start with N partitions`: sets `partitions` in the configuration, whatever its time is.
    StartDivided(u64),
    /// `cut root for TIME`: the root's Raft messages are lost, and the partitions' are not.
    CutRoot(Duration),
    /// `expect service within TIME`: each node with power must write and read keys of all
    /// partitions that have a majority with power.
    ExpectService(Duration),
    /// `crash NODE in each disk-call`: the seeds try one call after the other; see [`sweep`].
    Sweep(Target),
    /// A fault of the backup process or its bucket. Only a run with such a step has an archive.
    Archive(ArchiveFault),
    /// A change of the places of replicas, or the loss of nodes.
    Placement(PlacementFault),
    /// A limit on the values in memory, or damage to the others.
    Tier(TierFault),
    /// `start with transactions`: adds the clients that check serializability, whatever its time
    /// is.
    StartTransactions,
}

/// A behaviour that a scenario checks, with its syntax in scenario files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expectation {
    /// `expect jobs to outlive NODE`: cuts its power while workers wait there. The jobs that are
    /// pushed afterwards must stay.
    JobsOutlive(Target),
    /// `expect no election for TIME`: asks all nodes for the topology meanwhile.
    NoElection(Duration),
    /// `expect readiness`: each node with power passes its health checks, and serves subscribers.
    Readiness,
    /// `expect fair eviction`: a cache in database 0 must not evict the hot keys of database 3. A
    /// run with this step has no other keys with a lifetime.
    FairEviction,
    /// `expect caches to outlive a split into COUNT`: splits database 3 while a client of each node
    /// tracks a key. On a LAN, no node may invalidate all keys.
    CachesOutliveSplit(usize),
    /// `expect progress within TIME on a LAN`: as [`Fault::ExpectProgress`], in the seeds with fast
    /// links.
    LanProgress(Duration),
}

/// A fault of the backup process or its bucket, with its syntax in scenario files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveFault {
    /// `kill archiver`: like `kill -9`.
    Kill,
    /// `kill archiver in log-upload`, `snapshot-upload` or `deletion`: during the next one.
    KillIn(BucketCall),
    /// `pause archiver for TIME`: like SIGSTOP.
    Pause(Duration),
    /// `isolate archiver for TIME`: cuts it off from the nodes.
    Isolate(Duration),
    /// `second archiver for TIME`: another host writes to the same bucket, and is then killed.
    Second(Duration),
    /// `failing bucket for TIME`: some or all requests fail without effect.
    Failing(Duration),
    /// `stalling bucket for TIME`: requests take effect at the end, some after their timeout.
    Stalling(Duration),
    /// `unresponsive bucket for TIME`: requests take effect, and their responses are lost.
    Unresponsive(Duration),
}

/// A request that changes the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum BucketCall {
    LogUpload,
    SnapshotUpload,
    Deletion,
}

impl BucketCall {
    const ALL: [Self; 3] = [Self::LogUpload, Self::SnapshotUpload, Self::Deletion];

    /// Returns the word in scenario files.
    fn name(self) -> &'static str {
        match self {
            Self::LogUpload => "log-upload",
            Self::SnapshotUpload => "snapshot-upload",
            Self::Deletion => "deletion",
        }
    }
}

/// The released words that scenarios may still use, each with its replacement.
const RENAMED: [(&str, &str); 5] = [
    ("unplug", "power-off"),
    ("mute", "drop-outgoing"),
    ("deafen", "drop-incoming"),
    ("hide", "isolate-clients"),
    ("scatter", "partition-all"),
];

impl Fault {
    /// Returns whether the run needs spare hosts.
    pub fn changes_members(&self) -> bool {
        use Fault::*;
        matches!(self, Add(_) | AddLearner(_) | Remove(_) | RemoveWrong(_) | Wipe(_))
    }

    /// Returns whether the run has partitions.
    pub fn divides(&self) -> bool {
        matches!(self, Fault::Split(..) | Fault::StartDivided(_))
            || matches!(self, Fault::Expect(Expectation::CachesOutliveSplit(_)))
    }
}

/// The disk calls that a sweep tries in one world. A split under load takes up to about 800.
pub const SWEPT_CALLS: u64 = 1_000;

/// Returns the seed of the world, and the steps with each [`Fault::Sweep`] as one crash.
///
/// With a sweep, [`SWEPT_CALLS`] consecutive seeds have the same world, so their runs are equal up
/// to the crash. The node is killed in even worlds, and loses power in odd ones.
pub fn sweep(seed: u64, steps: &[Step]) -> (u64, Vec<Step>) {
    let (world, calls) = (seed / SWEPT_CALLS, seed % SWEPT_CALLS);
    let crash = |step: &Step| {
        let fault = match step.fault {
            Fault::Sweep(node) if world.is_multiple_of(2) => {
                Fault::KillInCall(node, calls, Counted::DiskCalls)
            }
            Fault::Sweep(node) => {
                Fault::PowerOffInCall(node, calls, Counted::DiskCalls, Duration::from_millis(20))
            }
            other => other,
        };
        Step { fault, ..*step }
    };
    let crashes = Vec::from_iter(steps.iter().map(crash));
    (if crashes == steps { seed } else { world }, crashes)
}

/// One line of a scenario.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Step {
    /// Time since the start of the run.
    pub at: Duration,
    /// The action at that time.
    pub fault: Fault,
}

/// The kinds of faults that a run may draw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// All kinds except membership changes. As in every profile, each seed picks a few.
    Swarm,
    /// Disk faults, power loss and kills.
    Disk,
    /// Network faults and leader changes.
    Net,
    /// Clocks, pauses and kills.
    Clock,
    /// Membership changes and lost disks, with some network and host faults.
    Membership,
    /// Faults of the backup process and its bucket, with some network, clock and host faults.
    Archive,
    /// Splits, with the faults of `swarm` or of `membership`.
    Split,
    /// Growth to up to nine nodes, moves, drains and losses, with half the faults of `split`.
    Placement,
    /// No faults.
    #[value(alias = "calm")]
    None,
}

impl Profile {
    /// The profiles of `--profile all`.
    pub const FAULTY: [Profile; 8] = [
        Profile::Swarm,
        Profile::Disk,
        Profile::Net,
        Profile::Clock,
        Profile::Membership,
        Profile::Archive,
        Profile::Split,
        Profile::Placement,
    ];

    /// Returns the name for `--profile`.
    pub fn name(self) -> &'static str {
        match self {
            Profile::Swarm => "swarm",
            Profile::Disk => "disk",
            Profile::Net => "net",
            Profile::Clock => "clock",
            Profile::Membership => "membership",
            Profile::Archive => "archive",
            Profile::Split => "split",
            Profile::Placement => "placement",
            Profile::None => "none",
        }
    }

    /// Lists the kinds of faults. A different order gives every seed a different run.
    fn kinds(self) -> Vec<Kind> {
        use Fault::*;
        let kill: Kind = |d| Kill(d.target);
        let kill_in_call: Kind = |d| KillInCall(d.target, d.random.below(2_000), Counted::Calls);
        let power_off: Kind = |d| PowerOff(d.target, d.time);
        let churn: Kind = |d| Churn(d.time * 2);
        let pause: Kind = |d| Pause(d.target, d.time);
        let isolate: Kind = |d| Isolate(d.target, d.time);
        let unlink: Kind = |d| Unlink(d.target, d.other, d.time);
        let slow_links: Kind = |d| SlowLinks(d.random.below(150) + 1, d.time);
        let transfer: Kind = |d| Transfer(d.other);
        let wipe: Kind = |d| Wipe(d.target);
        let crashes: &[Kind] = &[
            kill,
            kill_in_call,
            |d| KillInCall(d.target, d.random.below(30), Counted::NameCalls),
            power_off,
            draw_power_off_in_call,
            |d| PowerOffAll(d.time),
        ];
        let network: &[Kind] = &[
            isolate,
            |d| IsolateClients(d.target, d.time),
            |d| DropOutgoing(d.target, d.time),
            |d| DropIncoming(d.target, d.time),
            unlink,
            |d| PartitionAll(d.time),
            |d| Reset(d.target),
            slow_links,
            |d| LossyLinks(d.random.below(40) + 1, d.time),
        ];
        let disk: &[Kind] = &[
            |d| SlowDisk(d.target, d.random.below(1_000) + 1, d.time),
            |d| FailingSyncs(d.target, d.time),
            |d| FailingWrites(d.target, d.time),
            |d| FullDisk(d.target, d.time),
            |d| HangingDisk(d.target, d.time),
            |d| FailingReads(d.target, d.time),
            |d| MisdirectedReads(d.target, d.time),
            |d| Rot(d.target),
        ];
        match self {
            Profile::Swarm => {
                [crashes, &[churn, pause], network, disk, &[draw_clock, transfer]].concat()
            }
            Profile::Disk => [crashes, disk].concat(),
            Profile::Net => [&[churn], network, &[transfer]].concat(),
            Profile::Clock => vec![kill, kill_in_call, pause, draw_clock, transfer],
            Profile::Membership => vec![
                ADD, ADD, REMOVE, REMOVE, wipe, transfer, kill, power_off, isolate, unlink, pause,
                slow_links, churn,
            ],
            Profile::Archive => {
                [crashes, &[churn, pause], network, &[draw_clock, transfer]].concat()
            }
            Profile::Split | Profile::Placement | Profile::None => Vec::new(),
        }
    }
}

/// A kind of fault: builds one from random parameters.
type Kind = fn(Draw<'_>) -> Fault;

struct Draw<'a> {
    target: Target,
    other: Target,
    time: Duration,
    random: &'a mut Random,
}

const ADD: Kind = |d| Fault::Add(d.other);
const REMOVE: Kind = |d| Fault::Remove(d.target);
const ARCHIVE: Kind = |d| {
    use ArchiveFault::*;
    let timed = [Pause, Isolate, Second, Failing, Stalling, Unresponsive];
    Fault::Archive(match d.random.below(10) {
        0 => Kill,
        1..4 => KillIn(*d.random.choice(&BucketCall::ALL)),
        _ => d.random.choice(&timed)(d.time * 2),
    })
};

/// Number of spare hosts in runs with membership changes.
pub const SPARES: u64 = 2;

/// Draws the faults of a run that lasts `length`, in a cluster of `nodes`.
pub fn draw(profile: Profile, nodes: u64, length: Duration, random: &mut Random) -> Vec<Step> {
    let mut steps = match profile {
        Profile::Split => {
            let other = *random.choice(&[Profile::Swarm, Profile::Swarm, Profile::Membership]);
            [draw(other, nodes, length, random), draw_splits(nodes, length, random)].concat()
        }
        Profile::Placement => placement::draw(nodes, length, random),
        _ => return draw_kinds(profile, nodes, length, random),
    };
    steps.retain(|step| step.at < length);
    steps.sort_by_key(|step| step.at);
    steps
}

fn draw_kinds(profile: Profile, nodes: u64, length: Duration, random: &mut Random) -> Vec<Step> {
    let mut kinds = profile.kinds();
    if kinds.is_empty() {
        return Vec::new();
    }
    random.shuffle(&mut kinds);
    kinds.truncate(random.index(kinds.len().min(6)) + 1);
    let machines = match profile {
        Profile::Membership => {
            kinds.extend([ADD, REMOVE]);
            nodes + SPARES
        }
        Profile::Archive => {
            kinds.extend(vec![ARCHIVE; kinds.len() + 1]);
            nodes
        }
        _ => nodes,
    };
    let pause = random.duration(Duration::from_millis(400)..Duration::from_secs(8));
    let mut steps = Vec::new();
    let mut at = random.duration(Duration::ZERO..pause * 2);
    while at < length {
        let kind = *random.choice(&kinds);
        let fault = draw_fault(kind, machines, random);
        match fault {
            // The change reaches only the leader's log, and the next leader truncates it.
            Fault::Add(_) | Fault::AddLearner(_) | Fault::Remove(_) if random.chance(0.25) => {
                steps.push(Step {
                    at,
                    fault: Fault::DropOutgoing(Target::Leader, Duration::from_secs(3)),
                });
            }
            // The window between a rename and its sync is short, so try several times.
            Fault::PowerOffInCall(target, ..) => {
                for _ in 0..random.below(5) {
                    let fault = Fault::PowerOffInCall(
                        target,
                        random.below(12),
                        Counted::NameCalls,
                        Duration::from_millis(20),
                    );
                    steps.push(Step { at, fault });
                    at += Duration::from_millis(random.below(2_000));
                }
            }
            _ => {}
        }
        steps.push(Step { at, fault });
        // Draws nothing more, so that the mistake leaves the other steps of a seed as they are.
        if let Fault::Wipe(wiped) = fault {
            let wrong = if wiped == Target::Leader { Target::Follower } else { Target::Leader };
            steps.push(Step { at, fault: Fault::RemoveWrong(wrong) });
        }
        at += random.duration(Duration::from_millis(50)..pause * 2);
    }
    steps.retain(|step| step.at < length);
    steps
}

/// Draws up to six partitions: each costs a run about as much as the root.
fn draw_splits(nodes: u64, length: Duration, random: &mut Random) -> Vec<Step> {
    let splits: &[(u8, usize)] = random.choice::<&[_]>(&[
        &[(0, 2)],
        &[(0, 3)],
        &[(0, 2), (0, 4)],
        &[(0, 1), (0, 2)],
        &[(3, 1), (0, 2)],
        &[(0, 2), (3, 2)],
        &[(0, 2), (5, 2)],
        &[(5, 1), (5, 2), (0, 2)],
    ]);
    let mut times = Vec::from_iter(splits.iter().map(|_| random.duration(Duration::ZERO..length)));
    times.sort();
    let mut steps = Vec::new();
    for (at, (database, count)) in times.into_iter().zip(splits.iter().copied()) {
        if steps.is_empty() && database == 0 && count > 1 && random.chance(0.25) {
            steps.push(Step { at: Duration::ZERO, fault: Fault::StartDivided(count as u64) });
            continue;
        }
        steps.push(Step { at, fault: Fault::Split(database, count) });
        // A split takes a moment, so the other faults would rarely meet it.
        for _ in 0..random.below(3) {
            let kind = *random.choice(&DURING_SPLIT);
            let delay = random.duration(Duration::ZERO..Duration::from_millis(400));
            steps.push(Step { at: at + delay, fault: draw_fault(kind, nodes, random) });
        }
    }
    steps
}

const DURING_SPLIT: [Kind; 8] = [
    |d| Fault::KillInCall(d.target, d.random.below(100), Counted::DiskCalls),
    |d| Fault::PowerOffInCall(d.target, d.random.below(100), Counted::DiskCalls, d.time),
    |d| Fault::PowerOffAll(d.time),
    |d| Fault::Isolate(d.target, d.time * 2),
    |d| Fault::Reset(d.target),
    |d| Fault::SlowDisk(d.target, d.random.below(100) + 1, d.time),
    |d| Fault::CutRoot(d.time),
    |d| Fault::Transfer(d.other),
];

fn draw_fault(kind: Kind, nodes: u64, random: &mut Random) -> Fault {
    let target = match random.below(3) {
        0 => Target::Leader,
        _ => Target::Node(random.below(nodes) + 1),
    };
    let other = Target::Node(random.below(nodes) + 1);
    // Shorter than an election, about as long (so that two leaders overlap), or longer.
    let (shortest, longest) = *random.choice(&[(20, 700), (500, 1_300), (20, 2_500), (20, 7_000)]);
    let time = Duration::from_millis(random.below(longest - shortest) + shortest);
    kind(Draw { target, other, time, random })
}

fn draw_power_off_in_call(Draw { target, time, random, .. }: Draw<'_>) -> Fault {
    let limits = [(Counted::Calls, 500), (Counted::DiskCalls, 200), (Counted::NameCalls, 30)];
    let (of, most) = *random.choice(&limits);
    Fault::PowerOffInCall(target, random.below(most), of, time)
}

/// Gives some runs a minority of clocks that are a week or years off, at the first start or later.
pub(crate) fn add_wrong_clocks(
    steps: &mut Vec<Step>,
    profile: Profile,
    length: Duration,
    random: &mut Random,
) {
    const WEEK_MS: i64 = 7 * 86_400_000;
    let has_clocks = matches!(profile, Profile::Clock | Profile::Split | Profile::Placement);
    if !has_clocks || !random.chance(0.3) {
        return;
    }
    let ahead_ms = *random.choice(&[WEEK_MS, WEEK_MS, 500 * WEEK_MS, -500 * WEEK_MS]);
    let first =
        if random.chance(0.3) { Duration::ZERO } else { random.duration(Duration::ZERO..length) };
    for at in [first, random.duration(first..length)] {
        let apart = Duration::from_millis(100 + random.below(6_000));
        steps.push(Step { at, fault: Fault::WrongClocks(ahead_ms, apart) });
    }
    steps.sort_by_key(|step| step.at);
}

/// Gives some runs the clients that check serializability. With a `random` of its own, the other
/// steps of a seed stay as they are.
pub(crate) fn add_transactions(steps: &mut Vec<Step>, profile: Profile, random: &mut Random) {
    let share = match profile {
        Profile::Swarm => 0.25,
        Profile::Split | Profile::Placement => 0.75,
        _ => return,
    };
    if random.chance(share) {
        steps.insert(0, Step { at: Duration::ZERO, fault: Fault::StartTransactions });
    }
}

fn draw_clock(Draw { target, random, .. }: Draw<'_>) -> Fault {
    let sign = if random.chance(0.5) { 1 } else { -1 };
    // Correct, seconds off, or up to twenty years off.
    let off_ms_max = *random.choice(&[1, 3_000, 100_000, 20 * 365 * 86_400_000]);
    Fault::Clock(target, sign * random.below(off_ms_max) as i64, sign * random.below(500) as i64)
}

fn time(time: &Duration) -> String {
    format!("{}ms", time.as_millis())
}

fn word(of: Counted) -> &'static str {
    match of {
        Counted::Calls => "calls",
        Counted::DiskCalls => "disk-calls",
        Counted::NameCalls => "name-calls",
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(number) => write!(f, "node{number}"),
            Target::Leader => f.write_str("leader"),
            Target::Follower => f.write_str("follower"),
            Target::Source => f.write_str("source"),
            Target::Destination => f.write_str("destination"),
            Target::PartitionLeader => f.write_str("partition-leader"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Fault::*;
        match self {
            Kill(node) => write!(f, "kill {node}"),
            Stop(node) => write!(f, "stop {node}"),
            KillInCall(node, calls, of) => {
                write!(f, "kill {node} after {calls} {}", word(*of))
            }
            PowerOff(node, span) => write!(f, "power-off {node} for {}", time(span)),
            PowerOffInCall(node, calls, of, span) => {
                write!(f, "power-off {node} after {calls} {} for {}", word(*of), time(span))
            }
            WrongClocks(ahead, span) => {
                write!(f, "wrong-clocks {ahead} ms apart for {}", time(span))
            }
            LosePartition(span) => write!(f, "lose partition for {}", time(span)),
            Expect(Expectation::JobsOutlive(node)) => write!(f, "expect jobs to outlive {node}"),
            Expect(Expectation::NoElection(span)) => {
                write!(f, "expect no election for {}", time(span))
            }
            Expect(Expectation::Readiness) => f.write_str("expect readiness"),
            Expect(Expectation::FairEviction) => f.write_str("expect fair eviction"),
            Expect(Expectation::CachesOutliveSplit(count)) => {
                write!(f, "expect caches to outlive a split into {count}")
            }
            Expect(Expectation::LanProgress(limit)) => {
                write!(f, "expect progress within {} on a LAN", time(limit))
            }
            Churn(span) => write!(f, "churn for {}", time(span)),
            PowerOffAll(span) => write!(f, "power-off all for {}", time(span)),
            Pause(node, span) => write!(f, "pause {node} for {}", time(span)),
            Isolate(node, span) => write!(f, "isolate {node} for {}", time(span)),
            IsolateClients(node, span) => write!(f, "isolate-clients {node} for {}", time(span)),
            DropOutgoing(node, span) => write!(f, "drop-outgoing {node} for {}", time(span)),
            DropIncoming(node, span) => write!(f, "drop-incoming {node} for {}", time(span)),
            Unlink(one, other, span) => write!(f, "unlink {one} {other} for {}", time(span)),
            PartitionAll(span) => write!(f, "partition-all for {}", time(span)),
            Reset(node) => write!(f, "reset {node}"),
            SlowLinks(ms, span) => write!(f, "slow-links {ms} ms for {}", time(span)),
            LossyLinks(percent, span) => {
                write!(f, "lossy-links {percent} percent for {}", time(span))
            }
            SlowDisk(node, times, span) => {
                write!(f, "slow-disk {node} {times} times for {}", time(span))
            }
            FailingSyncs(node, span) => write!(f, "failing-syncs {node} for {}", time(span)),
            FailingWrites(node, span) => {
                write!(f, "failing-writes {node} for {}", time(span))
            }
            FullDisk(node, span) => write!(f, "full-disk {node} for {}", time(span)),
            HangingDisk(node, span) => write!(f, "hanging-disk {node} for {}", time(span)),
            FailingReads(node, span) => write!(f, "failing-reads {node} for {}", time(span)),
            MisdirectedReads(node, span) => {
                write!(f, "misdirected-reads {node} for {}", time(span))
            }
            Restore(node) => write!(f, "restore {node}"),
            Diverge(node) => write!(f, "diverge {node}"),
            Rot(node) => write!(f, "rot {node}"),
            RotJournal(node) => write!(f, "rot-journal {node}"),
            Clock(node, ahead, drift) => write!(f, "clock {node} {ahead} ms {drift} ppm"),
            Transfer(node) => write!(f, "transfer to {node}"),
            Add(node) => write!(f, "add {node}"),
            AddLearner(node) => write!(f, "add-learner {node}"),
            Remove(node) => write!(f, "remove {node}"),
            RemoveWrong(node) => write!(f, "remove-wrong {node}"),
            Wipe(node) => write!(f, "wipe {node}"),
            ExpectDeletes(limit) => write!(f, "expect deletes within {}", time(limit)),
            ExpectProgress(limit) => write!(f, "expect progress within {}", time(limit)),
            Split(database, count) => write!(f, "split {database} into {count}"),
            StartDivided(count) => write!(f, "start with {count} partitions"),
            StartTransactions => f.write_str("start with transactions"),
            CutRoot(span) => write!(f, "cut root for {}", time(span)),
            ExpectService(limit) => write!(f, "expect service within {}", time(limit)),
            Sweep(node) => write!(f, "crash {node} in each disk-call"),
            SwitchSite => f.write_str("switch site"),
            Archive(fault) => fault.fmt(f),
            Placement(fault) => fault.fmt(f),
            Tier(fault) => fault.fmt(f),
        }
    }
}

impl fmt::Display for ArchiveFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use ArchiveFault::*;
        match self {
            Kill => f.write_str("kill archiver"),
            KillIn(call) => write!(f, "kill archiver in {}", call.name()),
            Pause(span) => write!(f, "pause archiver for {}", time(span)),
            Isolate(span) => write!(f, "isolate archiver for {}", time(span)),
            Second(span) => write!(f, "second archiver for {}", time(span)),
            Failing(span) => write!(f, "failing bucket for {}", time(span)),
            Stalling(span) => write!(f, "stalling bucket for {}", time(span)),
            Unresponsive(span) => write!(f, "unresponsive bucket for {}", time(span)),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", time(&self.at), self.fault)
    }
}

/// A syntax error in a scenario.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{line}` is not a step, such as `12.5s isolate leader for 3s`")]
pub struct NotAStep {
    line: String,
}

fn parse_time(word: &str) -> Option<Duration> {
    let (number, unit) = match word.strip_suffix("ms") {
        Some(number) => (number, 0.001),
        None => (word.strip_suffix('s')?, 1.0),
    };
    let seconds = number.parse::<f64>().ok()? * unit;
    (0.0..1e6).contains(&seconds).then(|| Duration::from_micros((seconds * 1e6).round() as u64))
}

fn parse_target(word: &str) -> Option<Target> {
    match word {
        "leader" => Some(Target::Leader),
        "follower" => Some(Target::Follower),
        "source" => Some(Target::Source),
        "destination" => Some(Target::Destination),
        "partition-leader" => Some(Target::PartitionLeader),
        _ => word.strip_prefix("node")?.parse().ok().filter(|number| *number > 0).map(Target::Node),
    }
}

fn parse_counted(word_of: &str) -> Option<Counted> {
    [Counted::Calls, Counted::DiskCalls, Counted::NameCalls]
        .into_iter()
        .find(|of| word(*of) == word_of)
}

fn parse_archive_fault(words: &[&str]) -> Option<ArchiveFault> {
    use ArchiveFault::*;
    Some(match *words {
        ["kill", "archiver"] => Kill,
        ["kill", "archiver", "in", name] => {
            KillIn(BucketCall::ALL.into_iter().find(|call| call.name() == name)?)
        }
        ["pause", "archiver", "for", time] => Pause(parse_time(time)?),
        ["isolate", "archiver", "for", time] => Isolate(parse_time(time)?),
        ["second", "archiver", "for", time] => Second(parse_time(time)?),
        ["failing", "bucket", "for", time] => Failing(parse_time(time)?),
        ["stalling", "bucket", "for", time] => Stalling(parse_time(time)?),
        ["unresponsive", "bucket", "for", time] => Unresponsive(parse_time(time)?),
        _ => return None,
    })
}

fn parse_step(line: &str) -> Option<Step> {
    use Fault::*;
    let mut words: Vec<&str> = line.split_whitespace().collect();
    let verb = words.get_mut(1)?;
    if let Some((_, new)) = RENAMED.iter().find(|(old, _)| old == verb) {
        *verb = new;
    }
    let at = parse_time(words[0])?;
    if let Some(fault) = placement::parse(&words[1..]) {
        return Some(Step { at, fault: Placement(fault) });
    }
    if let Some(fault) = tiers::parse(&words[1..]) {
        return Some(Step { at, fault: Tier(fault) });
    }
    let fault = match words[1..] {
        [_, "archiver" | "bucket", ..] => Archive(parse_archive_fault(&words[1..])?),
        ["kill", node] => Kill(parse_target(node)?),
        ["stop", node] => Stop(parse_target(node)?),
        ["kill", node, "after", calls, of] => {
            KillInCall(parse_target(node)?, calls.parse().ok()?, parse_counted(of)?)
        }
        ["power-off", "all", "for", time] => PowerOffAll(parse_time(time)?),
        ["power-off", node, "after", calls, of, "for", time] => {
            let (calls, of) = (calls.parse().ok()?, parse_counted(of)?);
            PowerOffInCall(parse_target(node)?, calls, of, parse_time(time)?)
        }
        ["wrong-clocks", ahead, "ms", "apart", "for", time] => {
            WrongClocks(ahead.parse().ok()?, parse_time(time)?)
        }
        ["lose", "partition", "for", time] => LosePartition(parse_time(time)?),
        ["expect", "jobs", "to", "outlive", node] => {
            Expect(Expectation::JobsOutlive(parse_target(node)?))
        }
        ["expect", "no", "election", "for", time] => {
            Expect(Expectation::NoElection(parse_time(time)?))
        }
        ["expect", "readiness"] => Expect(Expectation::Readiness),
        ["expect", "fair", "eviction"] => Expect(Expectation::FairEviction),
        ["expect", "caches", "to", "outlive", "a", "split", "into", count] => {
            Expect(Expectation::CachesOutliveSplit(count.parse().ok()?))
        }
        ["expect", "progress", "within", time, "on", "a", "LAN"] => {
            Expect(Expectation::LanProgress(parse_time(time)?))
        }
        ["churn", "for", time] => Churn(parse_time(time)?),
        ["unlink", one, other, "for", time] => {
            Unlink(parse_target(one)?, parse_target(other)?, parse_time(time)?)
        }
        ["partition-all", "for", time] => PartitionAll(parse_time(time)?),
        ["reset", node] => Reset(parse_target(node)?),
        ["slow-links", ms, "ms", "for", time] => SlowLinks(ms.parse().ok()?, parse_time(time)?),
        ["lossy-links", percent, "percent", "for", time] => {
            LossyLinks(percent.parse().ok()?, parse_time(time)?)
        }
        ["slow-disk", node, times, "times", "for", time] => {
            SlowDisk(parse_target(node)?, times.parse().ok()?, parse_time(time)?)
        }
        ["restore", node] => Restore(parse_target(node)?),
        ["diverge", node] => Diverge(parse_target(node)?),
        ["switch", "site"] => SwitchSite,
        ["split", database, "into", count] => Split(database.parse().ok()?, count.parse().ok()?),
        ["start", "with", count, "partitions"] => StartDivided(count.parse().ok()?),
        ["start", "with", "transactions"] => StartTransactions,
        ["cut", "root", "for", time] => CutRoot(parse_time(time)?),
        ["expect", "service", "within", time] => ExpectService(parse_time(time)?),
        ["crash", node, "in", "each", "disk-call"] => Sweep(parse_target(node)?),
        ["rot-journal", node] => RotJournal(parse_target(node)?),
        ["rot", node] => Rot(parse_target(node)?),
        ["transfer", "to", node] => Transfer(parse_target(node)?),
        ["add", node] => Add(parse_target(node)?),
        ["add-learner", node] => AddLearner(parse_target(node)?),
        ["remove", node] => Remove(parse_target(node)?),
        ["remove-wrong", node] => RemoveWrong(parse_target(node)?),
        ["wipe", node] => Wipe(parse_target(node)?),
        ["expect", "deletes", "within", time] => ExpectDeletes(parse_time(time)?),
        ["expect", "progress", "within", time] => ExpectProgress(parse_time(time)?),
        ["clock", node, ahead, "ms", drift, "ppm"] => {
            Clock(parse_target(node)?, ahead.parse().ok()?, drift.parse().ok()?)
        }
        [verb, node, "for", time] => {
            let fault = match verb {
                "power-off" => PowerOff,
                "pause" => Pause,
                "isolate" => Isolate,
                "isolate-clients" => IsolateClients,
                "drop-outgoing" => DropOutgoing,
                "drop-incoming" => DropIncoming,
                "failing-syncs" => FailingSyncs,
                "failing-writes" => FailingWrites,
                "full-disk" => FullDisk,
                "hanging-disk" => HangingDisk,
                "failing-reads" => FailingReads,
                "misdirected-reads" => MisdirectedReads,
                _ => return None,
            };
            fault(parse_target(node)?, parse_time(time)?)
        }
        _ => return None,
    };
    Some(Step { at, fault })
}

impl FromStr for Step {
    type Err = NotAStep;

    fn from_str(line: &str) -> Result<Self, NotAStep> {
        parse_step(line).ok_or_else(|| NotAStep { line: line.to_owned() })
    }
}

/// The default cluster size.
pub const NODES: u64 = 3;

/// A parsed scenario file.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    /// Initial number of nodes.
    pub nodes: u64,
    /// The steps, in file order.
    pub steps: Vec<Step>,
}

impl FromStr for Scenario {
    type Err = NotAStep;

    /// Parses one step per line. `#` starts a comment, and `5 nodes` sets the cluster size.
    fn from_str(text: &str) -> Result<Self, NotAStep> {
        let mut scenario = Scenario { nodes: NODES, steps: Vec::new() };
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or(line).trim());
        for line in lines.filter(|line| !line.is_empty()) {
            match line.strip_suffix(" nodes").and_then(|nodes| nodes.parse().ok()) {
                Some(nodes @ 1..) => scenario.nodes = nodes,
                _ => scenario.steps.push(line.parse()?),
            }
        }
        Ok(scenario)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_words_mean_the_same_as_their_replacements() {
        for (old, new, rest) in [
            ("unplug", "power-off", "all for 5ms"),
            ("unplug", "power-off", "node1 after 2 calls for 5ms"),
            ("unplug", "power-off", "leader for 5ms"),
            ("mute", "drop-outgoing", "leader for 5ms"),
            ("deafen", "drop-incoming", "leader for 5ms"),
            ("hide", "isolate-clients", "leader for 5ms"),
            ("scatter", "partition-all", "for 5ms"),
        ] {
            let step: Step = format!("1ms {old} {rest}").parse().unwrap();
            assert_eq!(step.to_string(), format!("1ms {new} {rest}"));
        }
    }

    #[test]
    fn drawn_steps_round_trip_through_text() {
        let mut random = Random::new(1, "plans");
        let mut kinds = std::collections::BTreeSet::new();
        for _ in 0..300 {
            for profile in Profile::FAULTY {
                for step in draw(profile, 3, Duration::from_secs(60), &mut random) {
                    // The text format has millisecond precision.
                    let step =
                        Step { at: Duration::from_millis(step.at.as_millis() as u64), ..step };
                    assert_eq!(step.to_string().parse(), Ok(step));
                    kinds.insert(step.fault.to_string().split(' ').next().unwrap_or("").to_owned());
                }
            }
        }
        assert_eq!(kinds.len(), 42, "{kinds:?}");
        assert!(draw(Profile::None, 3, Duration::from_secs(60), &mut random).is_empty());
    }

    #[test]
    fn sweep_tries_each_call_in_one_world() {
        let swept = |seed, line: &str| {
            let (world, steps) = sweep(seed, &[line.parse().unwrap()]);
            format!("{world}: {}", steps[0].fault)
        };
        let line = "1s crash node2 in each disk-call";
        assert_eq!(swept(7, line), "0: kill node2 after 7 disk-calls");
        assert_eq!(swept(SWEPT_CALLS + 8, line), "1: power-off node2 after 8 disk-calls for 20ms");
        assert_eq!(swept(7, "1s kill node2"), "7: kill node2");
    }

    #[test]
    fn a_scenario_may_have_comments_and_must_make_sense() {
        let expectation: Step = "2s expect progress within 5s".parse().unwrap();
        assert_eq!(expectation.to_string(), "2000ms expect progress within 5000ms");
        let text = "# quorum loss\n5 nodes\n\n1.5s isolate leader for 3s # long enough\n";
        let scenario: Scenario = text.parse().unwrap();
        assert_eq!((scenario.nodes, scenario.steps.len()), (5, 1));
        assert_eq!(scenario.steps[0].to_string(), "1500ms isolate leader for 3000ms");
        for bad in [
            "isolate leader for 3s",
            "1s isolate all for 3s",
            "1s isolate leader",
            "-1s kill node1",
            "1s kill node0",
            "0 nodes",
            "1s lose rack",
            "1s set replicas to 2",
            "0s start with 0 racks",
        ] {
            assert!(bad.parse::<Scenario>().is_err(), "{bad}");
        }
    }
}
