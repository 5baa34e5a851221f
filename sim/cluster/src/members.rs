//! The simulated operator: changes members and transfers leadership with `kvctl`'s requests.
//!
//! Changes run one at a time in the background, and must leave a healthy majority of voters. The
//! exception is [`remove_wrong`], which the cluster must refuse.

use crate::cluster::{Cluster, Member, Start};
use crate::plan::Target;
use crate::{lock, placement, sites};
use squall_api::partitions::Operation;
use squall_kvserver::admin_client::{AdminClient, AdminError};
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
/// How often growth tries to add each node.
const ADD_ATTEMPTS: usize = 3;

struct Work<'a> {
    cluster: &'a Cluster,
    operator: AdminClient,
    /// The outcome of the last change is unknown.
    in_doubt: &'a mut bool,
}

/// Queues an action. It is skipped if the fault phase ends first.
fn later(cluster: &Arc<Cluster>, act: impl FnOnce(&mut Work<'_>) + Send + 'static) {
    let cluster = Arc::clone(cluster);
    squall_hook::spawn(move || {
        let mut in_doubt = lock(&cluster.operator);
        if !cluster.faults_ended() {
            // Only forced changes reach the log of a leader that is cut off, and test Raft there.
            let is_forced =
                cluster.world.random("operator").chance(0.75) && !is_force_unsafe(&cluster);
            let operator = AdminClient::new(&cluster.traffic.config, TIMEOUT).with_force(is_forced);
            act(&mut Work { cluster: &cluster, operator, in_doubt: &mut in_doubt });
        }
    });
}

/// Whether a forced change could leave no majority: the balancer may replace voters while the
/// request is on its way, and some node cannot take part in the new majority.
fn is_force_unsafe(cluster: &Cluster) -> bool {
    let is_missing = |member: &Arc<Member>| member.is_gone.load(Relaxed);
    let is_damaged = |member: &Arc<Member>| !cluster.is_healthy(member);
    cluster.placement.is_some()
        && (cluster.members.iter().any(is_missing) || cluster.working().into_iter().any(is_damaged))
}

impl Work<'_> {
    /// Requests a change, and returns whether it succeeded.
    fn change<T>(
        &mut self,
        what: &str,
        id: NodeId,
        change: impl FnOnce(&mut AdminClient) -> Result<T, AdminError>,
    ) -> bool {
        let result = change(&mut self.operator);
        let text = result.as_ref().map_or_else(ToString::to_string, |_| "done".to_owned());
        self.cluster.world.note(format!("operator: {what} node {id}: {text}"));
        match result {
            Ok(_) => *self.in_doubt = false,
            Err(AdminError::Uncertain(_)) => *self.in_doubt = true,
            Err(_) => {}
        }
        !*self.in_doubt && text == "done"
    }

    fn remove(&mut self, member: &Member) -> bool {
        member.leaves.store(true, Relaxed);
        self.cluster.checker.excuses(member.id);
        let is_out = self.change("remove", member.id, |operator| operator.remove(member.id));
        if is_out {
            member.set_start(Start::Not);
            member.kill();
            // It never restarts with this disk.
            self.cluster.checker.forgets(member.id);
        }
        is_out
    }

    /// Adds a host with an empty disk as a learner.
    fn join(&mut self, member: &Member) -> bool {
        let (cluster, id) = (self.cluster, member.id);
        if member.start() != Start::Joining || member.is_gone.load(Relaxed) {
            member.kill();
            member.host.replace_disk();
            cluster.checker.forgets(id);
            if member.is_gone.swap(false, Relaxed) {
                member.host.power_on();
            }
            for flag in [&member.leaves, &member.wiped, &member.rotten, &member.retired] {
                flag.store(false, Relaxed);
            }
            member.set_start(Start::Joining);
        }
        let Ok(node) = cluster.traffic.config.node(id) else { return false };
        self.change("add", id, |operator| operator.add(node))
    }

    /// Removes a node that never returns, as `kvctl node forget` does.
    fn forget(&mut self, member: &Member) {
        let operation = Operation::Forget { node: member.id };
        if placement::operate(self.cluster, &mut self.operator, operation) {
            self.remove(member);
        }
    }
}

pub(crate) fn transfer(cluster: &Arc<Cluster>, to: &Arc<Member>) {
    let (cluster, id) = (Arc::clone(cluster), to.id);
    cluster.world.count_fault("transfer");
    squall_hook::spawn(move || {
        let result =
            AdminClient::new(&cluster.traffic.config, Duration::from_secs(1)).transfer(Some(id));
        let text = result.map_or_else(|error| error.to_string(), |_| "done".to_owned());
        cluster.world.note(format!("operator: transfer to node {id}: {text}"));
    });
}

pub(crate) fn switch_site(cluster: &Arc<Cluster>) {
    cluster.world.count_fault("site switch");
    later(cluster, |work| {
        let cluster = work.cluster;
        let leader = cluster.checker.leader().unwrap_or(0);
        work.change("switch from the site of", leader, |operator| sites::switch(cluster, operator));
    });
}

/// Adds a host with an empty disk. A member that has lost its data is removed first.
pub(crate) fn add(cluster: &Arc<Cluster>, member: &Arc<Member>, promotes: bool) {
    let member = Arc::clone(member);
    cluster.world.count_fault("member added");
    later(cluster, move |work| {
        let (cluster, id) = (work.cluster, member.id);
        // Until the bootstrap entry is applied, an initial member would look like a spare.
        let Some(membership) = cluster.checker.membership() else { return };
        let is_member = membership.contains(id);
        if is_member && !member.is_lost() {
            if promotes {
                work.change("promote", id, |operator| operator.promote(id));
            }
            return;
        }
        if is_member && !work.remove(&member) {
            return;
        }
        if work.join(&member) && promotes {
            work.change("promote", id, |operator| operator.promote(id));
        }
    });
}

/// Adds the hosts up to `last` that are no members. The balancer does the rest.
pub(crate) fn grow(cluster: &Arc<Cluster>, last: NodeId) {
    later(cluster, move |work| {
        let cluster = work.cluster;
        for member in cluster.members.iter().filter(|member| member.id <= last) {
            for _ in (0..ADD_ATTEMPTS).take_while(|_| !cluster.faults_ended()) {
                match cluster.checker.membership() {
                    None => std::thread::sleep(TIMEOUT),
                    Some(members) if members.contains(member.id) => break,
                    Some(_) if work.join(member) => cluster.world.count_fault("member added"),
                    Some(_) => {}
                }
            }
        }
    });
}

/// Adds a spare host that never starts, if there is one.
pub(crate) fn add_absent(cluster: &Arc<Cluster>) {
    later(cluster, move |work| {
        let cluster = work.cluster;
        let is_spare = |member: &&Arc<Member>| {
            member.starts.load(Relaxed) == 0 && member.start() == Start::Not && !member.is_lost()
        };
        let Some(member) = cluster.members.iter().rfind(is_spare) else { return };
        let Ok(node) = cluster.traffic.config.node(member.id) else { return };
        cluster.world.count_fault("absent node added");
        [&member.is_gone, &member.retired].iter().for_each(|flag| flag.store(true, Relaxed));
        member.host.power_off();
        work.change("add the absent", member.id, |operator| operator.add(node));
    });
}

/// Removes a member if it is lost for good.
pub(crate) fn forget(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let member = Arc::clone(member);
    later(cluster, move |work| {
        if member.is_gone.load(Relaxed) {
            work.cluster.world.count_fault("node forgotten");
            work.forget(&member);
        }
    });
}

/// Removes a member that never returns, after the faults.
pub(crate) fn forget_now(cluster: &Cluster, id: NodeId) {
    let operator = AdminClient::new(&cluster.traffic.config, TIMEOUT);
    Work { cluster, operator, in_doubt: &mut lock(&cluster.operator) }
        .forget(cluster.find(Target::Node(id)));
}

pub(crate) fn remove(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let member = Arc::clone(member);
    cluster.world.count_fault("member removed");
    later(cluster, move |work| {
        let left: Vec<_> =
            work.cluster.voters().into_iter().filter(|voter| voter.id != member.id).collect();
        let sound = left.iter().filter(|voter| work.cluster.is_healthy(voter)).count();
        if work.cluster.placement.is_some() && !work.cluster.survives_without(&[member.id]) {
            return;
        }
        // After a change with unknown outcome, the remaining voters are unknown too.
        if left.len() >= 2 && sound > left.len() / 2 && !*work.in_doubt {
            work.remove(&member);
        }
    });
}

/// Requests the removal of a voter without which no majority is left, because others are wiped.
pub(crate) fn remove_wrong(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let member = Arc::clone(member);
    later(cluster, move |work| {
        let (cluster, id) = (work.cluster, member.id);
        let (named, left): (Vec<_>, Vec<_>) =
            cluster.voters().into_iter().partition(|voter| voter.id == id);
        let with_data = left.iter().filter(|voter| !voter.wiped.load(Relaxed)).count();
        if named.is_empty() || left.is_empty() || with_data > left.len() / 2 || *work.in_doubt {
            return;
        }
        // The balancer may replace the wiped voter by a learner, and the removal is then right.
        if cluster.placement.is_some() && cluster.checker.membership().is_some_and(has_learner) {
            return;
        }
        cluster.world.count_fault("wrong removal");
        work.operator = AdminClient::new(&cluster.traffic.config, TIMEOUT);
        if work.change("wrongly remove", id, |operator| operator.remove(id)) {
            cluster.fail(format!("node {id} was removed, and no majority is left"));
        }
        // A late request may arrive after the wiped node is replaced, and is then valid.
        if *work.in_doubt {
            member.leaves.store(true, Relaxed);
            cluster.checker.excuses(id);
        }
    });
}

fn has_learner(members: Membership) -> bool {
    members.ids().any(|id| !members.stays_voter(id))
}

/// Replaces a member's disk with an empty one. Skipped until all incarnations are recorded, because
/// the cluster could not detect the loss before.
pub(crate) fn wipe(cluster: &Arc<Cluster>, target: Target) {
    let Some(membership) = cluster.checker.membership() else { return };
    let are_bound = membership.iter().all(|(_, member, _)| member.incarnation != 0);
    let has_data = |member: &&Arc<Member>| match cluster.placement {
        Some(_) => membership.contains(member.id),
        None => membership.stays_voter(member.id),
    };
    let Some(member) = cluster.find_to_damage(target).filter(has_data) else { return };
    let is_detectable = are_bound && cluster.checker.voters_know_disk(member.id);
    if !is_detectable || membership.is_joint() || member.is_lost() {
        return;
    }
    member.kill();
    member.host.replace_disk();
    cluster.checker.forgets(member.id);
    cluster.checker.excuses(member.id);
    member.wiped.store(true, Relaxed);
}

/// Waits until no membership change is in progress. Returns false after `limit`.
pub(crate) fn settle(cluster: &Cluster, limit: Duration) -> bool {
    if cluster.members.len() == cluster.bootstrap.nodes.len() {
        return true;
    }
    let until = cluster.world.now() + limit;
    let _guard = lock(&cluster.operator);
    let mut operator = AdminClient::new(&cluster.traffic.config, TIMEOUT);
    while cluster.world.now() < until {
        let known = operator.members().unwrap_or_default();
        let is_settled =
            known.iter().all(|member| member.part == "voter" || member.part == "learner");
        // Only the leader's list is current. Without a leader, another node responds.
        let voters: Vec<NodeId> = cluster.voters().iter().map(|voter| voter.id).collect();
        if is_settled
            && known.iter().any(|member| member.leads)
            && (cluster.placement.is_some() || !cluster.checker.is_changing(&voters))
        {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}
