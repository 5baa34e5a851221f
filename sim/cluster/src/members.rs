//! The operator of a simulated cluster: adds, removes and replaces nodes, and hands leadership over, by the same requests as `kvctl`.
//!
//! What it is told to do it does later, one thing after the other, and only if a careful operator would: a majority of the voters must
//! be sound before and after.

use crate::plan::Target;
use crate::run::{Cluster, Member, Start};
use squall_kvserver::admin_client::{AdminClient, AdminError};
use squall_raft::core::types::NodeId;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// How long a request may take.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An operator at work.
struct Work<'a> {
    cluster: &'a Cluster,
    operator: AdminClient,
    /// Nobody knows what became of the last change.
    in_doubt: &'a mut bool,
}

/// Does something as soon as what was begun before is done, unless everything has calmed down by then.
fn later(cluster: &Arc<Cluster>, act: impl FnOnce(&mut Work<'_>) + Send + 'static) {
    let cluster = Arc::clone(cluster);
    squall_hook::spawn(move || {
        let mut in_doubt = cluster.operator.lock().unwrap_or_else(PoisonError::into_inner);
        if !cluster.is_calm() {
            let operator = AdminClient::new(&cluster.traffic.config, TIMEOUT);
            act(&mut Work { cluster: &cluster, operator, in_doubt: &mut in_doubt });
        }
    });
}

impl Work<'_> {
    /// Makes a change. True if it is done.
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

    fn take_out(&mut self, member: &Member) -> bool {
        member.leaves.store(true, Ordering::Relaxed);
        let is_out = self.change("remove", member.id, |operator| operator.remove(member.id));
        if is_out {
            member.set_start(Start::Not);
            if let Some(process) = member.process() {
                process.kill();
            }
            // Nobody starts it again with what it has.
            self.cluster.checker.forgets(member.id);
        }
        is_out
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

/// Takes a machine in, with an empty disk if it has no use for what it has. A member whose data are lost is removed first.
pub(crate) fn add(cluster: &Arc<Cluster>, member: &Arc<Member>, promotes: bool) {
    let member = Arc::clone(member);
    cluster.world.count_fault("member added");
    later(cluster, move |work| {
        let (cluster, id) = (work.cluster, member.id);
        // Not before there is a cluster: until then nobody can say that a founder is a member.
        let Some(membership) = cluster.checker.membership() else { return };
        let is_member = membership.contains(id);
        if is_member && !member.is_lost() {
            if promotes {
                work.change("promote", id, |operator| operator.promote(id));
            }
            return;
        }
        if is_member && !work.take_out(&member) {
            return;
        }
        if member.start() != Start::Joining {
            if let Some(process) = member.process() {
                process.kill();
            }
            member.host.replace_disk();
            cluster.checker.forgets(id);
            for flag in [&member.leaves, &member.wiped, &member.rotten, &member.retired] {
                flag.store(false, Ordering::Relaxed);
            }
            member.set_start(Start::Joining);
        }
        let Ok(node) = cluster.traffic.config.node(id) else { return };
        if work.change("add", id, |operator| operator.add(node)) && promotes {
            work.change("promote", id, |operator| operator.promote(id));
        }
    });
}

pub(crate) fn remove(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let member = Arc::clone(member);
    cluster.world.count_fault("member removed");
    later(cluster, move |work| {
        let left: Vec<_> =
            work.cluster.voters().into_iter().filter(|voter| voter.id != member.id).collect();
        let sound = left.iter().filter(|voter| work.cluster.is_sound(voter)).count();
        // While nobody knows what became of the last change, nobody knows either who would be left.
        if left.len() >= 2 && sound > left.len() / 2 && !*work.in_doubt {
            work.take_out(&member);
        }
    });
}

/// Replaces a member's disk by an empty one. Nobody is told; but the cluster must know the disks of all, or it could not notice.
pub(crate) fn wipe(cluster: &Arc<Cluster>, target: Target) {
    let Some(membership) = cluster.checker.membership() else { return };
    let are_bound = membership.iter().all(|(_, member, _)| member.incarnation != 0);
    let Some(member) =
        cluster.find_to_harm(target).filter(|member| membership.stays_voter(member.id))
    else {
        return;
    };
    if !are_bound || membership.is_joint() || member.is_lost() {
        return;
    }
    if let Some(process) = member.process() {
        process.kill();
    }
    member.host.replace_disk();
    cluster.checker.forgets(member.id);
    member.wiped.store(true, Ordering::Relaxed);
}

/// Waits until no change of members is under way. False if that takes longer than `limit`.
pub(crate) fn settle(cluster: &Cluster, limit: Duration) -> bool {
    if cluster.members.len() == cluster.bootstrap.nodes.len() {
        return true;
    }
    let until = cluster.world.now() + limit;
    let _nobody_else = cluster.operator.lock().unwrap_or_else(PoisonError::into_inner);
    let mut operator = AdminClient::new(&cluster.traffic.config, TIMEOUT);
    while cluster.world.now() < until {
        let known = operator.members().unwrap_or_default();
        let is_settled =
            known.iter().all(|member| member.part == "voter" || member.part == "learner");
        // As its leader says: others may have missed the latest. But where nobody leads any more, others are asked.
        let voters: Vec<NodeId> = cluster.voters().iter().map(|voter| voter.id).collect();
        if is_settled
            && known.iter().any(|member| member.leads)
            && !cluster.checker.is_changing(&voters)
        {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}
