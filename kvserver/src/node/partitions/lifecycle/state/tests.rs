//! The steps of each state, and the state after a restart.

use super::Action::*;
use super::ReplicaState::*;
use super::*;
use crate::node::partitions::files::{self, Marker};

type State = ReplicaState<()>;

const EPOCH: u64 = 5;

fn all_states() -> [State; 11] {
    let epoch = EPOCH;
    [
        Absent,
        Closed { epoch },
        Opened { epoch, files: () },
        Joining { epoch },
        Serving { epoch },
        Prepared { epoch },
        Sealed { epoch, heirs: Vec::new() },
        Released { epoch },
        Abandoned { epoch },
        Removed { epoch },
        Retired,
    ]
}

fn state(name: &str) -> State {
    all_states().into_iter().find(|state| state.name() == name).unwrap()
}

/// Each word is a fact. Without `new`, the node has joined its cluster.
fn observed(words: &[&str]) -> Observed {
    let mut seen = Observed { has_joined: true, ..Observed::default() };
    let own = |epoch, state| Some(Assignment { epoch, state, ..Assignment::founding(1) });
    let mut listing = None;
    for word in words {
        match *word {
            "" => {}
            "new" => seen.has_joined = false,
            "live" => seen.is_live = true,
            "assigned" => seen.assignment = own(EPOCH, AssignmentState::Settled),
            "moves-here" => seen.assignment = own(EPOCH + 1, AssignmentState::Joining),
            "leaves" => seen.assignment = own(EPOCH, AssignmentState::Leaving),
            "unassigned" => listing = Some(EPOCH),
            "old-layout" => listing = Some(EPOCH - 1),
            "unrouted" => seen.lacks_route = true,
            "ancestor" => seen.may_inherit = true,
            "inherits" => seen.inheritance = Some(EPOCH),
            "planned" => seen.planned = Some(EPOCH),
            "ran" => seen.has_run = true,
            "evicted" => seen.is_evicted = true,
            "member" => (seen.is_member, seen.has_keys) = (true, true),
            "caught-up" => seen.has_caught_up = true,
            "due" => (seen.stage, seen.is_split_due) = (Some(Stage::Planned), true),
            "no-child-files" => seen.lacks_files_of_children = true,
            "sealing" => seen.has_unsaved_children = true,
            "seal" => (seen.has_seal, seen.has_unsaved_children) = (true, true),
            "saved" => seen.are_heirs_saved = true,
            "retired" => seen.stage = Some(Stage::Retired),
            "all-routed" => seen.has_all_routes = true,
            _ => panic!("{word} is no fact"),
        }
    }
    let version = listing.or(seen.assignment.map(|_| EPOCH + 1));
    seen.listing = version.map(|version| Listing { version, own: seen.assignment });
    seen
}

#[test]
fn each_state_has_its_steps() {
    let open = Some(Open { epoch: EPOCH, on_failure: OnFailure::Retry });
    let open_for_move = Some(Open { epoch: EPOCH + 1, on_failure: OnFailure::GiveUp });
    for (name, words, expected) in [
        // A child of a split.
        ("absent", "", None),
        ("absent", "planned ancestor", open),
        ("absent", "planned new", Some(Recheck)),
        ("absent", "inherits new", open),
        ("opened", "ancestor", None),
        ("opened", "inherits ancestor unrouted", Some(StartInherited)),
        ("opened", "live ancestor unrouted", Some(Recheck)),
        ("opened", "live", Some(StartFromFiles)),
        ("opened", "ran", Some(StartFromFiles)),
        ("opened", "ran retired", Some(Recheck)),
        // Its parent.
        ("serving", "member", None),
        ("serving", "member due", Some(Count)),
        ("serving", "member due no-child-files", None),
        ("serving", "member due new", Some(Recheck)),
        ("serving", "due", None),
        ("prepared", "member due", Some(Count)),
        ("prepared", "seal", Some(PassOn)),
        ("joining", "seal member", Some(StartServing)),
        ("joining", "seal", Some(PassOn)),
        ("sealed", "sealing retired all-routed", Some(Recheck)),
        ("sealed", "sealing saved", Some(Release)),
        ("released", "retired", None),
        ("released", "retired all-routed", Some(Retire)),
        ("serving", "retired all-routed sealing", None),
        ("absent", "retired all-routed", Some(Retire)),
        ("retired", "assigned inherits unrouted", None),
        // A move to this node.
        ("absent", "unrouted moves-here", Some(Route)),
        ("absent", "unrouted ancestor", Some(Recheck)),
        ("absent", "moves-here", open_for_move),
        ("absent", "moves-here new", Some(Recheck)),
        ("joining", "member", Some(Recheck)),
        ("joining", "caught-up", Some(Recheck)),
        ("joining", "member caught-up", Some(StartServing)),
        // A move away from it, and back.
        ("serving", "leaves", None),
        ("serving", "leaves evicted", Some(Close)),
        ("closed", "leaves", None),
        ("closed", "assigned", open),
        ("closed", "old-layout", None),
        ("closed", "unassigned", Some(Delete)),
        ("serving", "moves-here", Some(Delete)),
        ("abandoned", "assigned", None),
        ("abandoned", "unassigned", Some(Delete)),
        ("removed", "assigned inherits planned", None),
        ("removed", "moves-here", open_for_move),
    ] {
        let seen = observed(&Vec::from_iter(words.split(' ')));
        assert_eq!(next(&state(name), &seen), expected, "{name}, with: {words}");
    }
}

#[test]
fn every_step_follows_an_arrow_of_the_diagram() {
    let facts = "new live assigned moves-here unassigned unrouted ancestor inherits planned \
                 evicted member caught-up due seal saved retired all-routed";
    let facts = Vec::from_iter(facts.split(' '));
    for chosen in 0..1_u32 << facts.len() {
        let words = (0..facts.len()).filter(|bit| chosen >> bit & 1 == 1).map(|bit| facts[bit]);
        let seen = observed(&Vec::from_iter(words));
        for from in all_states() {
            // A group applies one seal.
            let is_sealed = matches!(from, Sealed { .. } | Released { .. });
            let to = match next(&from, &seen) {
                Some(PassOn) if from.is_running() && !is_sealed => state("sealed"),
                None | Some(Route | Recheck | PassOn) => continue,
                Some(Count) if from.name() == "prepared" => state("serving"),
                Some(Open { epoch, .. }) => Opened { epoch, files: () },
                Some(StartFromFiles) => state("joining"),
                Some(StartInherited | StartServing) => state("serving"),
                Some(Count) => state("prepared"),
                Some(Release) => state("released"),
                Some(Close) => state("closed"),
                Some(Delete) => state("abandoned"),
                Some(Retire) => Retired,
            };
            assert!(from.may_become(&to), "{from:?} becomes {to:?}, with {seen:?}");
        }
    }
}

#[test]
fn deleted_replica_never_returns_with_its_epoch() {
    for name in ["abandoned", "removed", "retired"] {
        let reached = all_states().into_iter().filter(|to| state(name).may_become(to));
        let reached = Vec::from_iter(reached.map(|to| to.name()));
        assert!(
            reached.iter().all(|to| ["abandoned", "removed", "retired"].contains(to)),
            "{name}"
        );
    }
}

#[test]
fn restart_in_each_state_finds_its_files() {
    let partition = squall_api::partitions::PartitionMap::default().plan(0, 2).unwrap();
    let partition = partition.splits[0].children[0];
    let (group, epoch) = (partition.group, EPOCH);
    for before in all_states() {
        let dir = tempfile::tempdir().unwrap();
        let create = || Marker { partition, incarnation: 1, epoch }.create(dir.path()).unwrap();
        let after_restart = || {
            let on_disk = OnDisk::list(dir.path()).unwrap().remove(&group).unwrap_or_default();
            State::after_restart(&on_disk)
        };
        let expected = match before {
            Absent => Absent,
            Removed { .. } | Retired => {
                create();
                match before {
                    Retired => files::retire(dir.path(), group).unwrap(),
                    _ => files::vacate(dir.path(), group, epoch).unwrap(),
                }
                assert_eq!(after_restart(), before);
                // A crash within the deletion leaves the files.
                create();
                before.clone()
            }
            // A log that was lost shows when it is opened.
            _ => {
                create();
                Closed { epoch }
            }
        };
        assert_eq!(after_restart(), expected, "{before:?}");
    }
}
