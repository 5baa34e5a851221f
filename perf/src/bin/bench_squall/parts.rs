//! Microbenchmarks of timers, hooked calls and the stages of a write to the store.

use squall_bench_harness::{MESSAGE_BYTES, Measured, measure};
use squall_raft::core::types::{Entry, EntryKind, HardState, NodeId, SnapshotMeta};
use squall_raft::core::{Config, Membership, Message, Raft, Ready, Role};
use squall_raft::wal::{Identity, Wal, WalOptions};
use squall_rpc::{
    CallContext, Client, ClientConfig, Handler, LocalIdentity, Method, Server, ServerConfig, Status,
};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

/// Length of a command in the log, about that of a `SET` of 64 bytes.
const COMMAND_BYTES: usize = 128;
const ENTRIES_PER_SYNC: u64 = 64;
/// Long, because valgrind slows everything down about 50 times.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Measures sleeps that expire immediately: set a timer, fire it, wake the fiber.
pub fn timer(count: u64) -> Measured {
    measure(count, || (0..count).for_each(|_| std::thread::sleep(Duration::from_nanos(1))))
}

/// Measures a write and a read on a socket pair: two hooked calls that never wait.
pub fn hooked_calls(count: u64) -> Measured {
    let (mut ours, mut theirs) = UnixStream::pair().expect("two descriptors");
    let (message, mut buffer) = ([7; MESSAGE_BYTES], [0; MESSAGE_BYTES]);
    measure(count, || {
        for _ in 0..count {
            ours.write_all(&message).expect("the other side is open");
            theirs.read_exact(&mut buffer).expect("it was sent");
            // Otherwise the time budget would end the turn, and instruction counts would vary.
            squall::yield_now();
        }
    })
}

struct Echo;

impl Handler for Echo {
    fn call(&self, _: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        Ok(body)
    }
    fn notify(&self, _: &CallContext, _: Bytes) {}
}

/// Measures sequential calls to a server in this process.
pub fn rpc_calls(count: u64) -> Measured {
    let local = |node_id| LocalIdentity { cluster_id: [1; 16], node_id, feature_level: 0 };
    let address = (Ipv4Addr::LOCALHOST, 0).into();
    let config = ServerConfig {
        handshake_timeout: CALL_TIMEOUT,
        idle_timeout: CALL_TIMEOUT,
        ..ServerConfig::default()
    };
    let server = Server::bind(address, config, local(1), Arc::new(Echo)).expect("a free port");
    let config = ClientConfig {
        connect_timeout: CALL_TIMEOUT,
        handshake_timeout: CALL_TIMEOUT,
        idle_timeout: CALL_TIMEOUT,
        ..ClientConfig::default()
    };
    let client = Client::new(server.local_addr(), config, local(2)).expect("good settings");
    let body = Bytes::from(vec![7; MESSAGE_BYTES]);
    let call =
        || client.call(Method(1_000), body.clone(), CALL_TIMEOUT, 0).expect("the server is there");
    // The first call connects.
    assert_eq!(call(), body);
    let measured = measure(count, || (0..count).for_each(|_| drop(call())));
    client.close();
    server.shutdown();
    measured
}

fn command() -> Bytes {
    Bytes::from(vec![7; COMMAND_BYTES])
}

/// Measures WAL appends, with a sync every [`ENTRIES_PER_SYNC`] entries.
pub fn wal_appends(count: u64) -> Measured {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let identity = Identity { cluster_id: [1; 16], node_id: 1 };
    let (mut wal, _) =
        Wal::open(folder.path(), identity, WalOptions::default()).expect("an empty folder");
    let data = command();
    measure(count, || {
        for index in 1..=count {
            let entry = Entry { index, term: 1, kind: EntryKind::Command, data: data.clone() };
            wal.append(None, &[entry]).expect("the disk has room");
            if index % ENTRIES_PER_SYNC == 0 || index == count {
                wal.sync().expect("the disk works");
            }
        }
    })
}

/// Three Raft cores without disks or a network.
struct Group {
    members: [Raft; 3],
    in_flight: VecDeque<Message>,
    applied: u64,
}

impl Group {
    fn new() -> Self {
        let member = |id: NodeId| {
            let voters = Membership::of_voters(1..=3);
            Raft::new(
                Config::new(id),
                HardState::default(),
                SnapshotMeta::default(),
                voters,
                Vec::new(),
            )
            .expect("the defaults are sound")
        };
        let mut group =
            Self { members: [1, 2, 3].map(member), in_flight: VecDeque::new(), applied: 0 };
        // The first member gets the shortest election timeout, so it becomes the leader.
        while group.members[0].soft_state().role != Role::Leader {
            group
                .members
                .iter_mut()
                .zip([0, 5, 9])
                .for_each(|(member, random)| member.tick(random));
            group.settle();
        }
        group
    }

    /// Handles every `Ready` and message until none is left. Writes are durable immediately.
    fn settle(&mut self) {
        loop {
            let mut is_quiet = true;
            for member in &mut self.members {
                while let Some(ready) = member.ready(0) {
                    is_quiet = false;
                    let Ready { seq, messages, messages_after_persist, committed, .. } = ready;
                    if seq > 0 {
                        member.persisted(seq);
                    }
                    self.in_flight.extend(messages.into_iter().chain(messages_after_persist));
                    if let Some(last) = committed.last() {
                        member.applied(last.index);
                        self.applied += committed.len() as u64;
                    }
                }
            }
            while let Some(message) = self.in_flight.pop_front() {
                is_quiet = false;
                let to = (message.to - 1) as usize;
                self.members[to].step(message).expect("all members are sound");
            }
            if is_quiet {
                return;
            }
        }
    }
}

/// Measures sequential commits in the Raft core alone.
pub fn raft_commits(count: u64) -> Measured {
    let mut group = Group::new();
    let (data, applied) = (command(), group.applied);
    let measured = measure(count, || {
        for _ in 0..count {
            group.members[0].propose(vec![data.clone()]).expect("it leads");
            // All three members work on each command; a leader alone would defer one follower.
            group.members[0].broadcast();
            group.settle();
        }
    });
    // The followers learn of the last commit with the next heartbeat.
    assert!(group.applied >= applied + 3 * count - 2, "{} of {count} are committed", group.applied);
    measured
}
