//! Uses the released API in ways that cargo-semver-checks cannot follow. `check.py` compiles this
//! file against the release and against the working tree.

#![allow(dead_code, deprecated, unused_imports)]

/// A `use` for every path of the release. `check.py` writes it.
mod paths;

use std::cell::Cell;
use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;

/// A re-export must be the same type as its origin, not only have its name.
mod re_exports {
    macro_rules! same_type {
        ($($first:ty = $second:ty;)*) => { $(const _: fn($first) -> $second = |value| value;)* };
    }

    same_type! {
        squall::JoinHandle<()> = squall_fiber::JoinHandle<()>;
        squall::sync::Mutex<()> = squall_fiber::sync::Mutex<()>;
        squall::IoManager = squall_iomanager::IoManager;
        squall_raft::core::Raft = squall_raft_core::Raft;
        squall_raft::planted::PlantedBug = squall_raft_core::planted::PlantedBug;
        squall_kvserver::client::KvClient = squall_client::KvClient;
        squall_kvserver::clerk::Clerk = squall_client::KvClient;
        squall_kvserver::clerk::ClerkError = squall_client::KvClientError;
        squall_kvserver::operator::Operator = squall_client::AdminClient;
        squall_kvserver::config::ClusterConfig = squall_client::ClusterConfig;
        squall_kvserver::machine::KvMachine = squall_kvserver::state_machine::KvStateMachine;
        squall_kvserver::history::History = squall_kvserver::change_feed::ChangeFeed;
        squall_kvserver::resp::BacklogWriter = squall_kvserver::resp::OutputBuffer;
        squall_kvserver::resp::Limits = squall_client::limits::Limits;
        squall_kvserver::resp::Protocol = squall_resp::Protocol;
        squall_kvserver::resp::Reply = squall_client::Reply;
        squall_kvserver::session::SessionError = squall_client::SessionError;
        squall_kvserver::session::SessionLimits = squall_client::limits::SessionLimits;
    }
}

/// The tool sees the names of macros, but not their syntax.
fn macros(jobs: squall::sync::Receiver<u32>) {
    squall::fiber_local!(static COUNT: Cell<u32> = Cell::new(0));
    let _ = squall::sync::select! {
        recv(jobs) -> job => job.ok(),
        timeout(Duration::from_secs(1)) => None,
    };
    let _ = squall_resp::array!["text", 1_i64, squall_resp::error!("ERR {}", 1)];
}

/// It sees neither `From` nor the traits of other crates.
fn trait_impls(machine: &squall_kvserver::state_machine::KvStateMachine) {
    let _: Box<dyn squall_raft::group::SnapshotView> = Box::new(machine.view());
    let frame = squall_resp::Frame::from(squall_client::Reply::OK);
    let _ = squall_client::Reply::from(frame);
    let _ = squall_client::ExecuteFailure::from(squall_client::SessionError::Expired { seq: 1 });
}

/// An alias names variants and fields as its type did.
fn aliases(error: squall_kvserver::clerk::ClerkError) -> bool {
    matches!(error, squall_kvserver::clerk::ClerkError::NoLeader { .. })
}

/// Generic arguments are inferred as before.
fn inference() {
    use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};

    let commands = vec![vec![Bytes::from("PING")]];
    let entry = Proposal { commands, ..Proposal::tick(1) }.encode();
    let mut machine = KvStateMachine::new(MachineOptions { hash_key: 1, sessions: <_>::default() });
    let _: Vec<squall_client::Reply> = machine.apply(&entry).unwrap_or_default();
    let _: u32 = squall_raft::offload_if(false, || 1);
}

/// Programs implement these traits, whose signatures have types of several crates.
mod implementations {
    use squall_kvserver::change_feed::{Compacted, Filter, Page};
    use squall_kvserver::resp::{Backend, BackendError, ClientSession, Reply, ServerInfo};

    use super::*;

    struct Own;

    impl Backend for Own {
        fn execute(
            &self,
            _: &mut ClientSession,
            _: Vec<Vec<Bytes>>,
            _: bool,
        ) -> Result<Vec<Reply>, BackendError> {
            Ok(vec![Reply::OK])
        }

        fn changes(&self, seen: u64, _: &Filter, _: usize, _: Duration) -> Result<Page, Compacted> {
            Ok(Page { seen, changes: Vec::new() })
        }

        fn info(&self) -> ServerInfo {
            ServerInfo::default()
        }
    }

    impl squall_raft::group::SnapshotView for Own {
        fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
            out.write_all(b"state")
        }
    }
}

fn main() {}
