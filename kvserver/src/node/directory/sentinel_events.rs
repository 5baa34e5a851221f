//! Publishes what has changed since the previous round of probes, in the words of Sentinel.
//!
//! Clients differ in the events on which they ask for the master again. So a failover has all that
//! Sentinel publishes for one: `+sdown` and `+odown`, `+switch-master`, and then `+slave`.

use std::collections::{BTreeMap, BTreeSet};

use squall_kvserver_frontend::{Member, Port, Topology};
use squall_raft::core::types::NodeId;

use super::Directory;

/// The members that a node finds in its first rounds are not new to the clients.
const STARTING_ROUNDS: u32 = 4;

/// A channel and its message.
type Event = (&'static str, String);

/// What the clients of the Sentinel port know.
#[derive(Default)]
pub(super) struct Announced {
    /// The nodes that were named as the master since they last failed. Clients may still use them:
    /// one that has only lost its leadership serves well, and gets no event.
    pub masters: BTreeSet<NodeId>,
    /// The master that was named last.
    master: Option<Member>,
    /// Whether each member is up.
    members: BTreeMap<NodeId, bool>,
    /// The rounds since the first master was known.
    rounds: u32,
}

impl Directory {
    pub(super) fn publish_sentinel_events(&self) {
        let topology = self.topology();
        // A master that was removed is no longer in the topology.
        let masters = self.announced.lock().masters.clone();
        let masters = Vec::from_iter(masters.into_iter().filter_map(|id| self.member(id)));
        let events = self.announced.lock().update(&topology, &masters);
        for (channel, message) in events {
            self.node.front_state.publish_sentinel_event(channel, message);
        }
    }
}

impl Announced {
    fn update(&mut self, topology: &Topology, masters: &[Member]) -> Vec<Event> {
        let current = topology.primary(Port::Redis).map(|master| master.member);
        self.master = current.cloned().or(self.master.take());
        self.masters.extend(current.map(|master| master.id));
        let Some(master) = self.master.clone() else { return Vec::new() };
        let words = Words { topology, master: &master };
        let mut events = Vec::new();
        self.rounds = self.rounds.saturating_add(1);
        for member in &topology.members {
            // A master can be named, and fail, before the first round.
            let was_named = self.masters.contains(&member.id).then_some(true);
            let was_up = self.members.insert(member.id, member.is_up).or(was_named);
            if was_up.map_or(self.rounds > STARTING_ROUNDS, |was_up| was_up != member.is_up) {
                self.report_change(&words, member, was_up, &mut events);
            }
        }
        if current.is_some() {
            self.report_switches(&words, masters, &mut events);
        }
        events
    }

    fn report_change(
        &self,
        words: &Words,
        member: &Member,
        was_up: Option<bool>,
        out: &mut Vec<Event>,
    ) {
        let (of_server, of_sentinel) = match (was_up, member.is_up) {
            (_, false) => ("+sdown", "+sdown"),
            (Some(_), true) => ("-sdown", "-sdown"),
            (None, true) => ("+slave", "+sentinel"),
        };
        if !self.masters.contains(&member.id) {
            out.extend(words.replica(member).map(|replica| (of_server, replica)));
        } else if !member.is_up {
            let (master, quorum) = (words.master(member), words.topology.quorum);
            out.push(("+sdown", master.clone()));
            out.push(("+odown", format!("{master} #quorum {quorum}/{quorum}")));
        } else if was_up.is_some() {
            out.extend(["-sdown", "-odown"].map(|channel| (channel, words.master(member))));
        }
        out.extend(words.sentinel(member).map(|sentinel| (of_sentinel, sentinel)));
    }

    /// Sends the clients away from masters that have failed, or are at the standby site now.
    fn report_switches(&mut self, words: &Words, masters: &[Member], out: &mut Vec<Event>) {
        let Words { topology, master } = words;
        let serves =
            |id| topology.members.iter().any(|it| it.id == id && it.is_up && !it.is_standby);
        for old in masters.iter().filter(|old| !serves(old.id)) {
            self.masters.remove(&old.id);
            let name = &topology.sentinel_name;
            out.push(("+switch-master", format!("{name} {} {}", address(old), address(master))));
            let replicas = topology.members.iter().filter_map(|member| words.replica(member));
            out.extend(replicas.map(|replica| ("+slave", replica)));
            out.extend(
                words.replica(old).filter(|_| !old.is_up).map(|replica| ("+sdown", replica)),
            );
        }
    }
}

/// Describes members as Sentinel's "instance details".
struct Words<'a> {
    topology: &'a Topology,
    master: &'a Member,
}

impl Words<'_> {
    fn master(&self, member: &Member) -> String {
        format!("master {} {}", self.topology.sentinel_name, address(member))
    }

    /// Returns `None` for the master, and for a standby node.
    fn replica(&self, member: &Member) -> Option<String> {
        let (host, port) = (&member.addresses.host, member.addresses.redis_port);
        let is_replica = member.id != self.master.id && !member.is_standby;
        is_replica.then(|| format!("slave {host}:{port} {host} {port} {}", self.suffix()))
    }

    /// Returns `None` for this node, and for one without the port.
    fn sentinel(&self, member: &Member) -> Option<String> {
        let other =
            member.listener(Port::Sentinel).filter(|_| member.id != self.topology.own_id)?;
        let name = self.topology.node_name(member.id);
        Some(format!("sentinel {name} {} {} {}", other.host, other.port, self.suffix()))
    }

    fn suffix(&self) -> String {
        format!("@ {} {}", self.topology.sentinel_name, address(self.master))
    }
}

fn address(member: &Member) -> String {
    format!("{} {}", member.addresses.host, member.addresses.redis_port)
}

#[cfg(test)]
mod tests {
    use squall_kvserver_frontend::ClientAddresses;

    use super::*;

    /// Node 3's view of three members.
    fn topology(leader_id: NodeId, down_id: Option<NodeId>) -> Topology {
        let member = |id| {
            let host = format!("node{id}");
            let addresses =
                ClientAddresses { host, redis_port: 1, sentinel_port: None, cluster_port: None };
            let is_up = down_id != Some(id);
            Member { id, addresses, is_up, is_standby: false, applied_index: 0, claims: Vec::new() }
        };
        let members = (1..=3).map(member).collect();
        Topology { own_id: 3, leader_id: Some(leader_id), members, ..Topology::default() }
    }

    fn channels(announced: &mut Announced, topology: &Topology) -> Vec<&'static str> {
        let is_master = |member: &&Member| announced.masters.contains(&member.id);
        let masters = Vec::from_iter(topology.members.iter().filter(is_master).cloned());
        announced.update(topology, &masters).into_iter().map(|(channel, _)| channel).collect()
    }

    const FAILOVER: [&str; 6] =
        ["+sdown", "+odown", "+switch-master", "+slave", "+slave", "+sdown"];

    #[test]
    fn failed_master_gets_all_events_once() {
        let mut announced = Announced::default();
        assert_eq!(channels(&mut announced, &topology(1, None)), [""; 0]);
        assert_eq!(channels(&mut announced, &topology(2, Some(1))), FAILOVER);
        assert_eq!(channels(&mut announced, &topology(2, Some(1))), [""; 0]);
    }

    #[test]
    fn master_that_fails_before_the_first_probes_gets_all_events() {
        let mut announced = Announced { masters: [1].into(), ..Announced::default() };
        assert_eq!(channels(&mut announced, &topology(2, Some(1))), FAILOVER);
    }

    #[test]
    fn master_that_only_stops_leading_gets_no_event() {
        let mut announced = Announced::default();
        channels(&mut announced, &topology(1, None));
        assert_eq!(channels(&mut announced, &topology(2, None)), [""; 0]);
    }
}
