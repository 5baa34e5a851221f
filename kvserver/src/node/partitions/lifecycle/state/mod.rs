//! The life of a node's replica of one group: its states, and the step from one to the next. This
//! file has no disk, clock or lock. `observe.rs` gathers the facts, and `act.rs` takes the steps.
//!
//! ```text
//!                 Open          StartFromFiles          StartServing
//!      Absent ---------> Opened --------------> Joining ------------> Serving
//!                        ^  |                     |                  ^  |  ^
//!                        |  '---- StartInherited -|------------------'  |  | Count
//!                        |                        |                     |  v
//!                   Open |                        |                     | Prepared
//!                        |                        |       PassOn        |  |
//!                        |                        '-------> Sealed <----'--'
//!      Closed -----------+                                    | Release
//!        ^               |      Delete                        v
//!        |            Removed <-------- Abandoned          Released
//!        | Close                           ^                  | Retire
//!        |                                 | Delete           v
//!    an open or running state      a state with files      Retired
//! ```
//!
//! An `Open` that fails leads to `Closed` or `Abandoned`. `StartInherited` leads to `Joining` if
//! the node's requests go to other nodes already. Every state but `Sealed` can retire: a node may
//! have missed the seal. The root group begins in `Serving`, and is never deleted.
//!
//! A replica starts from its snapshot, from its parent's seal, or empty. Empty is always safe: the
//! member is then one that lags. But it costs a transfer of the whole state, and a majority of such
//! members could not elect a leader. So it waits while an ancestor may still apply the seal.
//!
//! **A restart** keeps only the files: see [`ReplicaState::after_restart`]. The node opens those of
//! `Closed`, and a replica with a snapshot serves at once. A parent that was `Sealed` has no
//! snapshot after its seal, so it applies the seal again. One that has such a snapshot stays
//! `Serving`, without keys. The node's root also goes back to its
//! snapshot. So files are deleted only by a layout that is at least as new as their assignment, and
//! no assignment is taken twice.

use squall_api::partitions::{Assignment, AssignmentState, GroupId, Stage};
use squall_raft::bugs::{Bug, planted};

use crate::node::partitions::files::{OnDisk, Stored};

/// Each `epoch` is that of the assignment to which the files belong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplicaState<Files = Stored> {
    /// The node has never had the group.
    #[default]
    Absent,
    /// The files exist, or a part of them, and are not open.
    Closed { epoch: u64 },
    /// The files are open, and wait for the replica's first state.
    Opened { epoch: u64, files: Files },
    /// Raft runs, and receives the data. The node's clients still use other nodes.
    Joining { epoch: u64 },
    /// The node's clients use this replica.
    Serving { epoch: u64 },
    /// It has counted its records for the children of a planned split, and still serves. The store
    /// may drop that count, for example with a snapshot from the leader.
    Prepared { epoch: u64 },
    /// It has passed its keys to the `heirs`. It takes no snapshot until they have theirs.
    Sealed { epoch: u64, heirs: Vec<GroupId> },
    /// No child on this node needs its log. Other members may, until the root retires the group.
    Released { epoch: u64 },
    /// The files are lost, incomplete or half deleted. They must never vote again.
    Abandoned { epoch: u64 },
    /// The files are deleted. Only a later assignment creates the replica again.
    Removed { epoch: u64 },
    /// The group has split, and is deleted for good.
    Retired,
}

/// What the node knows about one group, apart from its replica's state.
#[derive(Clone, Debug, Default)]
pub(super) struct Observed {
    // From the root group, which may lag.
    /// The root has applied this node's addition. A node that replays the log up to there would
    /// take the assignments of an earlier member with its id.
    pub has_joined: bool,
    /// The group's split, if it has one.
    pub stage: Option<Stage>,
    /// That split is planned, and no earlier one is in progress.
    pub is_split_due: bool,
    /// The group has keys now.
    pub is_live: bool,
    /// What a live group is to have on this node.
    pub assignment: Option<Assignment>,
    /// `None` if the layout does not list the group.
    pub listing: Option<Listing>,

    // From the routing table, and from the node's other replicas.
    /// The group has keys, as the root or another node says, and the routing table lacks it.
    pub lacks_route: bool,
    /// The routing table has all live groups.
    pub has_all_routes: bool,
    /// An ancestor on this node may still apply the seal that creates the group.
    pub may_inherit: bool,
    /// The epoch of the state that the parent's seal has left for the group.
    pub inheritance: Option<u64>,
    /// The epoch of the parent, if that prepares to split.
    pub planned: Option<u64>,
    /// A child of the due split has yet to get its files.
    pub lacks_files_of_children: bool,
    /// Each heir of `Sealed` has a snapshot, or is gone.
    pub are_heirs_saved: bool,

    // From the replica itself.
    /// Its open files show that it has run before, and so that its parent was sealed.
    pub has_run: bool,
    /// The group has removed this member, which has stopped.
    pub is_evicted: bool,
    /// It has a state, and its group's members include it.
    pub is_member: bool,
    /// It votes, or has all that the node's clients have seen of the group.
    pub has_caught_up: bool,
    /// Its state has keys, and not only a seal.
    pub has_keys: bool,
    /// Its applier has delivered the result of a seal.
    pub has_seal: bool,
    /// Its applier has applied a seal, whose result may be on its way.
    pub has_unsaved_children: bool,
}

/// What the layout has on one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listing {
    pub version: u64,
    pub own: Option<Assignment>,
}

/// The most urgent action comes first. Clients wait for the first three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// Give each child its state from the seal.
    PassOn,
    StartInherited,
    /// Send the group's requests to other nodes.
    Route,
    StartServing,
    Close,
    /// It precedes `Open`, because it frees disk space.
    Delete,
    Release,
    Open {
        epoch: u64,
        on_failure: OnFailure,
    },
    /// The files are empty, unless the replica has run before.
    StartFromFiles,
    Retire,
    /// Count the records for the children that the store has not counted.
    Count,
    /// Look again soon: the state waits for progress that wakes no task.
    Recheck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OnFailure {
    Retry,
    /// No replica could report the failure, so a move to this node would never end.
    GiveUp,
}

impl<Files> ReplicaState<Files> {
    /// Returns the state that a group's files show, once an interrupted deletion has ended.
    pub fn after_restart(on_disk: &OnDisk) -> Self {
        match (on_disk.epoch_of_files(), on_disk.vacated) {
            _ if on_disk.is_retired => Self::Retired,
            (Some(epoch), vacated) if vacated.is_none_or(|last| last < epoch) => {
                Self::Closed { epoch }
            }
            (_, Some(epoch)) => Self::Removed { epoch },
            (_, None) => Self::Absent,
        }
    }

    /// Returns `None` if the node has no files of the group.
    pub fn epoch_of_files(&self) -> Option<u64> {
        match *self {
            Self::Absent | Self::Removed { .. } | Self::Retired => None,
            Self::Closed { epoch }
            | Self::Opened { epoch, .. }
            | Self::Joining { epoch }
            | Self::Serving { epoch }
            | Self::Prepared { epoch }
            | Self::Sealed { epoch, .. }
            | Self::Released { epoch }
            | Self::Abandoned { epoch } => Some(epoch),
        }
    }

    /// Whether Raft was started, and has not been seen to stop.
    pub fn is_running(&self) -> bool {
        use ReplicaState::{Joining, Prepared, Released, Sealed, Serving};
        matches!(
            self,
            Joining { .. } | Serving { .. } | Prepared { .. } | Sealed { .. } | Released { .. }
        )
    }

    /// Whether the node may open or create the files of the assignment with this epoch.
    pub fn may_open(&self, wanted: u64) -> bool {
        match *self {
            Self::Absent => true,
            Self::Closed { epoch } => epoch == wanted,
            // The deleted replica has forgotten its votes.
            Self::Removed { epoch } => epoch < wanted,
            _ => false,
        }
    }

    /// Whether the replica of the assignment with this epoch has yet to start.
    pub fn may_start(&self, wanted: u64) -> bool {
        self.may_open(wanted) || matches!(*self, Self::Opened { epoch, .. } if epoch == wanted)
    }

    /// Whether the diagram has an arrow to `next`.
    pub fn may_become(&self, next: &Self) -> bool {
        use ReplicaState::*;
        let keeps_epoch = self.epoch_of_files() == next.epoch_of_files();
        match (self, next) {
            (Retired | Sealed { .. }, Retired) => false,
            (_, Retired) => true,
            (
                Absent | Removed { .. } | Closed { .. },
                Opened { epoch, .. } | Closed { epoch } | Abandoned { epoch },
            ) => self.may_open(*epoch),
            (Abandoned { epoch }, Removed { epoch: removed }) => epoch == removed,
            (Abandoned { .. }, Closed { .. }) => false,
            (_, Abandoned { .. } | Closed { .. })
            | (Opened { .. }, Joining { .. } | Serving { .. })
            | (Joining { .. }, Serving { .. })
            | (Serving { .. }, Prepared { .. })
            | (Prepared { .. }, Serving { .. })
            | (Joining { .. } | Serving { .. } | Prepared { .. }, Sealed { .. })
            | (Sealed { .. }, Released { .. }) => keeps_epoch,
            _ => false,
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Closed { .. } => "closed",
            Self::Opened { .. } => "opened",
            Self::Joining { .. } => "joining",
            Self::Serving { .. } => "serving",
            Self::Prepared { .. } => "prepared",
            Self::Sealed { .. } => "sealed",
            Self::Released { .. } => "released",
            Self::Abandoned { .. } => "abandoned",
            Self::Removed { .. } => "removed",
            Self::Retired => "retired",
        }
    }
}

impl Observed {
    /// Whether a layout that is at least as new as the files no longer assigns them to this node.
    fn is_unassigned(&self, epoch: u64) -> bool {
        let is_kept = |own: Assignment| {
            own.epoch == epoch && (own.is_wanted() || !planted(Bug::SeatDeletedEarly))
        };
        self.listing.is_some_and(|it| it.version >= epoch && !it.own.is_some_and(is_kept))
    }

    /// Whether the group has retired, and neither a request nor a child on this node needs it.
    fn may_retire(&self) -> bool {
        self.stage == Some(Stage::Retired) && self.has_all_routes && !self.has_unsaved_children
    }
}

/// Returns the next action for a group, or `None` until something changes.
pub(super) fn next<Files>(state: &ReplicaState<Files>, seen: &Observed) -> Option<Action> {
    use ReplicaState::*;
    if seen.has_seal {
        // The node's clients get the parent's last events before those of the children.
        let serves_first = matches!(state, Joining { .. }) && seen.is_member && !seen.is_evicted;
        return Some(if serves_first { Action::StartServing } else { Action::PassOn });
    }
    if matches!(state, Retired) {
        return None;
    }
    if seen.lacks_route && !seen.may_inherit {
        return Some(Action::Route);
    }
    let keeps_files =
        planted(Bug::ReturnedNodeKeepsFiles) && (seen.is_evicted || !state.is_running());
    if state.epoch_of_files().is_some_and(|epoch| seen.is_unassigned(epoch)) && !keeps_files {
        return Some(Action::Delete);
    }
    if seen.may_retire() && !matches!(state, Sealed { .. }) {
        return Some(Action::Retire);
    }
    let action = match state {
        _ if state.is_running() && seen.is_evicted => Some(Action::Close),
        Absent | Closed { .. } | Removed { .. } => open(state, seen),
        Opened { .. } if seen.inheritance.is_some() => Some(Action::StartInherited),
        // The parent has not been sealed, as far as this node knows.
        Opened { .. } if !seen.has_run && !seen.is_live => None,
        Opened { .. } if seen.may_inherit || seen.stage == Some(Stage::Retired) => {
            Some(Action::Recheck)
        }
        Opened { .. } => Some(Action::StartFromFiles),
        Joining { .. } if seen.is_member && seen.has_caught_up => Some(Action::StartServing),
        Joining { .. } => Some(Action::Recheck),
        Serving { .. } if !seen.is_split_due || !seen.is_member || !seen.has_keys => None,
        Serving { .. } if !seen.has_joined => Some(Action::Recheck),
        Serving { .. } => (!seen.lacks_files_of_children).then_some(Action::Count),
        Prepared { .. } => (seen.is_split_due && seen.has_keys).then_some(Action::Count),
        Sealed { .. } if seen.are_heirs_saved => Some(Action::Release),
        Sealed { .. } => Some(Action::Recheck),
        Released { .. } | Abandoned { .. } | Retired => None,
    };
    action.or(seen.lacks_route.then_some(Action::Recheck))
}

/// Chooses the files to open: for the state from a seal, for a planned split, or for an assignment.
fn open<Files>(state: &ReplicaState<Files>, seen: &Observed) -> Option<Action> {
    let retrying = |epoch| Action::Open { epoch, on_failure: OnFailure::Retry };
    if let Some(epoch) = seen.inheritance.filter(|epoch| state.may_open(*epoch)) {
        return Some(retrying(epoch));
    }
    let assigned = seen.assignment.filter(|own| own.is_wanted() && state.may_open(own.epoch));
    let action = match (assigned, seen.planned.filter(|epoch| state.may_open(*epoch))) {
        (Some(Assignment { epoch, state: AssignmentState::Joining, .. }), _)
            if state.epoch_of_files().is_none() =>
        {
            Action::Open { epoch, on_failure: OnFailure::GiveUp }
        }
        (Some(Assignment { epoch, .. }), _) | (None, Some(epoch)) => retrying(epoch),
        (None, None) => return None,
    };
    Some(if seen.has_joined { action } else { Action::Recheck })
}

#[cfg(test)]
mod tests;
