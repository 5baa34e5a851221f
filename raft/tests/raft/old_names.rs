//! Programs that use the deprecated names still build and work.
#![allow(deprecated)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use squall_raft::core::types::{Entry, Index, NodeId, SnapshotMeta};
use squall_raft::core::{Config, Membership, Part, Raft, Role, SoftState};
use squall_raft::group::{Found, Observer, ReadMode, Reads, RecoveredState, Witness};
use squall_raft::planted::Mistake;
use squall_raft::wal::{Identity, Wal, WalOptions};

use crate::cluster::{Cluster, wait_for};

#[test]
fn core_aliases_work() {
    let members = Membership::founding([(1, "host".into())]);
    assert_eq!(members.part(1), Some(Part::Voter));
    let (hard_state, snapshot, entries) = Default::default();
    let mut raft = Raft::new(Config::new(1), hard_state, snapshot, members, entries).unwrap();
    raft.promise(SnapshotMeta { index: 1, term: 1 });
    for call in [Raft::abdicate, Raft::rouse, Raft::hurry, Raft::tell_all] {
        call(&mut raft);
    }
    assert!(raft.lacks_entries() && raft.withholds_votes() && !raft.is_sparing());
    assert_eq!(Mistake::EarlyRead.name(), "early-read");
}

#[test]
fn group_and_log_aliases_work() {
    assert_eq!((Reads::Quorum, None::<Found>), (ReadMode::Quorum, None::<RecoveredState>));
    let cluster = Cluster::steady(1);
    cluster.node(1).rouse();
    Witness::saw(cluster.node(1).witness(), 0);
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity { cluster_id: [1; 16], node_id: 1 };
    Wal::open_or_mend(dir.path(), identity, WalOptions::default()).unwrap();
}

#[test]
fn old_field_keeps_a_joining_node_from_campaigning() {
    for joins in [true, false] {
        let config = Config { joins, incarnation: 7, thrifty: false, ..Config::new(1) };
        let (hard_state, snapshot, entries) = Default::default();
        let members = Membership::of_voters([1]);
        let mut raft = Raft::new(config, hard_state, snapshot, members, entries).unwrap();
        (0..20).for_each(|_| raft.tick(0));
        assert_eq!(raft.soft_state().role == Role::Follower, joins);
    }
}

#[test]
fn old_fields_bootstrap_a_group_and_old_observer_methods_are_called() {
    static HAS_LED: AtomicBool = AtomicBool::new(false);
    static HAS_WITHHELD: AtomicBool = AtomicBool::new(false);

    #[derive(Debug)]
    struct Old;

    impl Observer for Old {
        fn part(&self, _: NodeId, state: SoftState) {
            HAS_LED.fetch_or(state.role == Role::Leader, Ordering::SeqCst);
        }
        fn withholds_votes(&self, _: NodeId, withholds: bool) {
            HAS_WITHHELD.fetch_or(withholds, Ordering::SeqCst);
        }
        fn writes(&self, _: NodeId, _: u64, _: Option<SnapshotMeta>, _: &[Entry]) {}
        fn commits(&self, _: NodeId, _: Index) {}
        fn applies(&self, _: NodeId, _: &Entry) {}
        fn restored(&self, _: NodeId, _: SnapshotMeta) {}
        fn wants_state(&self, _: NodeId, _: Index) -> bool {
            false
        }
        fn state(&self, _: NodeId, _: Index, _: &[u8]) {}
    }

    let cluster = Cluster::tuned(1, |config| {
        config.founders = std::mem::take(&mut config.initial_members);
        config.observer = Some(Arc::new(Old));
    });
    cluster.propose("first");
    assert!(HAS_LED.load(Ordering::SeqCst));
    wait_for("the lease", || HAS_WITHHELD.load(Ordering::SeqCst).then_some(()));
}
