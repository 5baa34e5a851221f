//! Programs that use the deprecated names still build and work.
#![allow(deprecated)]

use squall_raft::core::types::SnapshotMeta;
use squall_raft::core::{Config, Membership, Part, Raft};
use squall_raft::group::{Found, ReadMode, Reads, RecoveredState, Witness};
use squall_raft::planted::Mistake;
use squall_raft::wal::{Identity, Wal, WalOptions};

use crate::cluster::Cluster;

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
