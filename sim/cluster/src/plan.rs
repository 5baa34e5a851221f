//! The fault schedule of a run, drawn from a seed or parsed from a scenario file.
//!
//! A step is one line, such as `12.5s isolate leader for 3s`. [`Fault`] lists the syntax.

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
    Unplug(Target, Duration),
    /// `power-off NODE after N calls for TIME`: during the next call.
    UnplugInCall(Target, u64, Counted, Duration),
    /// `churn for TIME`: kills, powers off or isolates each new leader.
    Churn(Duration),
    /// `power-off all for TIME`.
    UnplugAll(Duration),
    /// `pause NODE for TIME`: like SIGSTOP.
    Pause(Target, Duration),
    /// `isolate NODE for TIME`: cuts it off from other nodes, but not from clients.
    Isolate(Target, Duration),
    /// `isolate-clients NODE for TIME`: cuts it off from clients only.
    Hide(Target, Duration),
    /// `drop-outgoing NODE for TIME`: cuts its links to other nodes.
    Mute(Target, Duration),
    /// `drop-incoming NODE for TIME`: cuts its links from other nodes.
    Deafen(Target, Duration),
    /// `unlink A B for TIME`: cuts both links between two nodes.
    Unlink(Target, Target, Duration),
    /// `partition-all for TIME`: cuts all links between nodes.
    Scatter(Duration),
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
    /// `clock NODE AHEAD ms DRIFT ppm`: lasts until the next such step.
    Clock(Target, i64, i64),
    /// `transfer to NODE`: transfers leadership.
    Transfer(Target),
    /// `add NODE`: adds a host with an empty disk as a learner, and promotes it.
    Add(Target),
    /// `add-learner NODE`: the same without the promotion. Never drawn.
    AddLearner(Target),
    /// `remove NODE`: skipped if too few healthy voters would remain.
    Remove(Target),
    /// `wipe NODE`: replaces its disk with an empty one, without a membership change.
    Wipe(Target),
    /// `expect deletes within TIME`: a delete must succeed, even on full disks.
    ExpectDeletes(Duration),
    /// `expect progress within TIME`: a write must succeed despite the current faults.
    ExpectProgress(Duration),
}

impl Fault {
    /// Returns whether the run needs spare hosts.
    pub fn changes_members(&self) -> bool {
        matches!(self, Fault::Add(_) | Fault::AddLearner(_) | Fault::Remove(_) | Fault::Wipe(_))
    }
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
    /// No faults.
    Calm,
}

impl Profile {
    /// The profiles of `--profile all`.
    pub const FAULTY: [Profile; 5] =
        [Profile::Swarm, Profile::Disk, Profile::Net, Profile::Clock, Profile::Membership];

    /// Returns the name for `--profile`.
    pub fn name(self) -> &'static str {
        match self {
            Profile::Swarm => "swarm",
            Profile::Disk => "disk",
            Profile::Net => "net",
            Profile::Clock => "clock",
            Profile::Membership => "membership",
            Profile::Calm => "calm",
        }
    }

    fn kinds(self) -> &'static [Kind] {
        use Kind::*;
        match self {
            Profile::Swarm => &[
                Kill,
                KillInCall,
                KillInNameCall,
                Unplug,
                UnplugInCall,
                UnplugAll,
                Churn,
                Pause,
                Isolate,
                Hide,
                Mute,
                Deafen,
                Unlink,
                Scatter,
                Reset,
                SlowLinks,
                LossyLinks,
                SlowDisk,
                FailingSyncs,
                FailingWrites,
                FullDisk,
                HangingDisk,
                FailingReads,
                MisdirectedReads,
                Rot,
                Clock,
                Transfer,
            ],
            Profile::Disk => &[
                Kill,
                KillInCall,
                KillInNameCall,
                Unplug,
                UnplugInCall,
                UnplugAll,
                SlowDisk,
                FailingSyncs,
                FailingWrites,
                FullDisk,
                HangingDisk,
                FailingReads,
                MisdirectedReads,
                Rot,
            ],
            Profile::Net => &[
                Churn, Isolate, Hide, Mute, Deafen, Unlink, Scatter, Reset, SlowLinks, LossyLinks,
                Transfer,
            ],
            Profile::Clock => &[Kill, KillInCall, Pause, Clock, Transfer],
            Profile::Membership => &[
                Add, Add, Remove, Remove, Wipe, Transfer, Kill, Unplug, Isolate, Unlink, Pause,
                SlowLinks, Churn,
            ],
            Profile::Calm => &[],
        }
    }
}

/// A fault without its parameters.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Kill,
    KillInCall,
    KillInNameCall,
    Unplug,
    UnplugInCall,
    UnplugAll,
    Churn,
    Pause,
    Isolate,
    Hide,
    Mute,
    Deafen,
    Unlink,
    Scatter,
    Reset,
    SlowLinks,
    LossyLinks,
    SlowDisk,
    FailingSyncs,
    FailingWrites,
    FullDisk,
    HangingDisk,
    FailingReads,
    MisdirectedReads,
    Rot,
    Clock,
    Transfer,
    Add,
    Remove,
    Wipe,
}

/// Number of spare hosts in runs with membership changes.
pub const SPARES: u64 = 2;

/// Draws the faults of a run that lasts `length`, in a cluster of `nodes`.
pub fn draw(profile: Profile, nodes: u64, length: Duration, random: &mut Random) -> Vec<Step> {
    let mut kinds: Vec<Kind> = profile.kinds().to_vec();
    if kinds.is_empty() {
        return Vec::new();
    }
    random.shuffle(&mut kinds);
    kinds.truncate(random.index(kinds.len().min(6)) + 1);
    let machines = match profile {
        Profile::Membership => {
            kinds.extend([Kind::Add, Kind::Remove]);
            nodes + SPARES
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
                steps.push(Step { at, fault: Fault::Mute(Target::Leader, Duration::from_secs(3)) });
            }
            // The window between a rename and its sync is short, so try several times.
            Fault::UnplugInCall(target, ..) => {
                for _ in 0..random.below(5) {
                    let fault = Fault::UnplugInCall(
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
        at += random.duration(Duration::from_millis(50)..pause * 2);
    }
    steps.retain(|step| step.at < length);
    steps
}

fn draw_fault(kind: Kind, nodes: u64, random: &mut Random) -> Fault {
    let target = match random.below(3) {
        0 => Target::Leader,
        _ => Target::Node(random.below(nodes) + 1),
    };
    let other = Target::Node(random.below(nodes) + 1);
    // Shorter than an election, about as long (so that two leaders overlap), or longer.
    let (shortest, longest) = *random.choice(&[(20, 700), (500, 1_300), (20, 2_500), (20, 7_000)]);
    let time = Duration::from_millis(random.below(longest - shortest) + shortest);
    match kind {
        Kind::Kill => Fault::Kill(target),
        Kind::KillInCall => Fault::KillInCall(target, random.below(2_000), Counted::Calls),
        Kind::KillInNameCall => Fault::KillInCall(target, random.below(30), Counted::NameCalls),
        Kind::Unplug => Fault::Unplug(target, time),
        Kind::UnplugInCall => {
            let (of, most) = *random.choice(&[
                (Counted::Calls, 500),
                (Counted::DiskCalls, 200),
                (Counted::NameCalls, 30),
            ]);
            Fault::UnplugInCall(target, random.below(most), of, time)
        }
        Kind::UnplugAll => Fault::UnplugAll(time),
        Kind::Churn => Fault::Churn(time * 2),
        Kind::Pause => Fault::Pause(target, time),
        Kind::Isolate => Fault::Isolate(target, time),
        Kind::Hide => Fault::Hide(target, time),
        Kind::Mute => Fault::Mute(target, time),
        Kind::Deafen => Fault::Deafen(target, time),
        Kind::Unlink => Fault::Unlink(target, other, time),
        Kind::Scatter => Fault::Scatter(time),
        Kind::Reset => Fault::Reset(target),
        Kind::SlowLinks => Fault::SlowLinks(random.below(150) + 1, time),
        Kind::LossyLinks => Fault::LossyLinks(random.below(40) + 1, time),
        Kind::SlowDisk => Fault::SlowDisk(target, random.below(1_000) + 1, time),
        Kind::FailingSyncs => Fault::FailingSyncs(target, time),
        Kind::FailingWrites => Fault::FailingWrites(target, time),
        Kind::FullDisk => Fault::FullDisk(target, time),
        Kind::HangingDisk => Fault::HangingDisk(target, time),
        Kind::FailingReads => Fault::FailingReads(target, time),
        Kind::MisdirectedReads => Fault::MisdirectedReads(target, time),
        Kind::Rot => Fault::Rot(target),
        Kind::Clock => {
            let sign = if random.chance(0.5) { 1 } else { -1 };
            // Correct, seconds off, or up to twenty years off.
            let off_ms_max = *random.choice(&[1, 3_000, 100_000, 20 * 365 * 86_400_000]);
            Fault::Clock(
                target,
                sign * random.below(off_ms_max) as i64,
                sign * random.below(500) as i64,
            )
        }
        Kind::Transfer => Fault::Transfer(other),
        Kind::Add => Fault::Add(other),
        Kind::Remove => Fault::Remove(target),
        Kind::Wipe => Fault::Wipe(target),
    }
}

struct Time(Duration);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0.as_millis())
    }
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
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |time: &Duration| Time(*time);
        match self {
            Fault::Kill(node) => write!(f, "kill {node}"),
            Fault::Stop(node) => write!(f, "stop {node}"),
            Fault::KillInCall(node, calls, of) => {
                write!(f, "kill {node} after {calls} {}", word(*of))
            }
            Fault::Unplug(node, long) => write!(f, "unplug {node} for {}", time(long)),
            Fault::UnplugInCall(node, calls, of, long) => {
                write!(f, "unplug {node} after {calls} {} for {}", word(*of), time(long))
            }
            Fault::Churn(long) => write!(f, "churn for {}", time(long)),
            Fault::UnplugAll(long) => write!(f, "unplug all for {}", time(long)),
            Fault::Pause(node, long) => write!(f, "pause {node} for {}", time(long)),
            Fault::Isolate(node, long) => write!(f, "isolate {node} for {}", time(long)),
            Fault::Hide(node, long) => write!(f, "hide {node} for {}", time(long)),
            Fault::Mute(node, long) => write!(f, "mute {node} for {}", time(long)),
            Fault::Deafen(node, long) => write!(f, "deafen {node} for {}", time(long)),
            Fault::Unlink(one, other, long) => write!(f, "unlink {one} {other} for {}", time(long)),
            Fault::Scatter(long) => write!(f, "scatter for {}", time(long)),
            Fault::Reset(node) => write!(f, "reset {node}"),
            Fault::SlowLinks(ms, long) => write!(f, "slow-links {ms} ms for {}", time(long)),
            Fault::LossyLinks(percent, long) => {
                write!(f, "lossy-links {percent} percent for {}", time(long))
            }
            Fault::SlowDisk(node, times, long) => {
                write!(f, "slow-disk {node} {times} times for {}", time(long))
            }
            Fault::FailingSyncs(node, long) => write!(f, "failing-syncs {node} for {}", time(long)),
            Fault::FailingWrites(node, long) => {
                write!(f, "failing-writes {node} for {}", time(long))
            }
            Fault::FullDisk(node, long) => write!(f, "full-disk {node} for {}", time(long)),
            Fault::HangingDisk(node, long) => write!(f, "hanging-disk {node} for {}", time(long)),
            Fault::FailingReads(node, long) => write!(f, "failing-reads {node} for {}", time(long)),
            Fault::MisdirectedReads(node, long) => {
                write!(f, "misdirected-reads {node} for {}", time(long))
            }
            Fault::Rot(node) => write!(f, "rot {node}"),
            Fault::Clock(node, ahead, drift) => write!(f, "clock {node} {ahead} ms {drift} ppm"),
            Fault::Transfer(node) => write!(f, "transfer to {node}"),
            Fault::Add(node) => write!(f, "add {node}"),
            Fault::AddLearner(node) => write!(f, "add-learner {node}"),
            Fault::Remove(node) => write!(f, "remove {node}"),
            Fault::Wipe(node) => write!(f, "wipe {node}"),
            Fault::ExpectDeletes(limit) => write!(f, "expect deletes within {}", time(limit)),
            Fault::ExpectProgress(limit) => write!(f, "expect progress within {}", time(limit)),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", Time(self.at), self.fault)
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
        _ => word.strip_prefix("node")?.parse().ok().filter(|number| *number > 0).map(Target::Node),
    }
}

fn parse_counted(word_of: &str) -> Option<Counted> {
    [Counted::Calls, Counted::DiskCalls, Counted::NameCalls]
        .into_iter()
        .find(|of| word(*of) == word_of)
}

fn parse_step(line: &str) -> Option<Step> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (at, words) = words.split_first()?;
    let fault = match *words {
        ["kill", node] => Fault::Kill(parse_target(node)?),
        ["stop", node] => Fault::Stop(parse_target(node)?),
        ["kill", node, "after", calls, of] => {
            Fault::KillInCall(parse_target(node)?, calls.parse().ok()?, parse_counted(of)?)
        }
        ["unplug", "all", "for", time] => Fault::UnplugAll(parse_time(time)?),
        ["unplug", node, "for", time] => Fault::Unplug(parse_target(node)?, parse_time(time)?),
        ["unplug", node, "after", calls, of, "for", time] => {
            let (calls, of) = (calls.parse().ok()?, parse_counted(of)?);
            Fault::UnplugInCall(parse_target(node)?, calls, of, parse_time(time)?)
        }
        ["churn", "for", time] => Fault::Churn(parse_time(time)?),
        ["pause", node, "for", time] => Fault::Pause(parse_target(node)?, parse_time(time)?),
        ["isolate", node, "for", time] => Fault::Isolate(parse_target(node)?, parse_time(time)?),
        ["hide", node, "for", time] => Fault::Hide(parse_target(node)?, parse_time(time)?),
        ["mute", node, "for", time] => Fault::Mute(parse_target(node)?, parse_time(time)?),
        ["deafen", node, "for", time] => Fault::Deafen(parse_target(node)?, parse_time(time)?),
        ["unlink", one, other, "for", time] => {
            Fault::Unlink(parse_target(one)?, parse_target(other)?, parse_time(time)?)
        }
        ["scatter", "for", time] => Fault::Scatter(parse_time(time)?),
        ["reset", node] => Fault::Reset(parse_target(node)?),
        ["slow-links", ms, "ms", "for", time] => {
            Fault::SlowLinks(ms.parse().ok()?, parse_time(time)?)
        }
        ["lossy-links", percent, "percent", "for", time] => {
            Fault::LossyLinks(percent.parse().ok()?, parse_time(time)?)
        }
        ["slow-disk", node, times, "times", "for", time] => {
            Fault::SlowDisk(parse_target(node)?, times.parse().ok()?, parse_time(time)?)
        }
        ["failing-syncs", node, "for", time] => {
            Fault::FailingSyncs(parse_target(node)?, parse_time(time)?)
        }
        ["failing-writes", node, "for", time] => {
            Fault::FailingWrites(parse_target(node)?, parse_time(time)?)
        }
        ["full-disk", node, "for", time] => Fault::FullDisk(parse_target(node)?, parse_time(time)?),
        ["hanging-disk", node, "for", time] => {
            Fault::HangingDisk(parse_target(node)?, parse_time(time)?)
        }
        ["failing-reads", node, "for", time] => {
            Fault::FailingReads(parse_target(node)?, parse_time(time)?)
        }
        ["misdirected-reads", node, "for", time] => {
            Fault::MisdirectedReads(parse_target(node)?, parse_time(time)?)
        }
        ["rot", node] => Fault::Rot(parse_target(node)?),
        ["transfer", "to", node] => Fault::Transfer(parse_target(node)?),
        ["add", node] => Fault::Add(parse_target(node)?),
        ["add-learner", node] => Fault::AddLearner(parse_target(node)?),
        ["remove", node] => Fault::Remove(parse_target(node)?),
        ["wipe", node] => Fault::Wipe(parse_target(node)?),
        ["expect", "deletes", "within", time] => Fault::ExpectDeletes(parse_time(time)?),
        ["expect", "progress", "within", time] => Fault::ExpectProgress(parse_time(time)?),
        ["clock", node, ahead, "ms", drift, "ppm"] => {
            Fault::Clock(parse_target(node)?, ahead.parse().ok()?, drift.parse().ok()?)
        }
        _ => return None,
    };
    Some(Step { at: parse_time(at)?, fault })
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
    fn what_is_drawn_can_be_written_and_read() {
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
        assert_eq!(kinds.len(), 26, "{kinds:?}");
        assert!(draw(Profile::Calm, 3, Duration::from_secs(60), &mut random).is_empty());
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
            "1s isolate nobody for 3s",
            "1s isolate leader",
            "-1s kill node1",
            "1s kill node0",
            "0 nodes",
        ] {
            assert!(bad.parse::<Scenario>().is_err(), "{bad}");
        }
    }
}
