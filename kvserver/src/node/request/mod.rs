//! One attempt at a request in one group. `routing/` chooses the group, and repeats attempts.
//!
//! [`GroupHandle::attempt`] takes one of three ways, and returns an [`Attempt`]:
//!
//! - On the leader, `leader/` proposes a write, or serves a read.
//! - A follower reads its own state, and forwards a write (`follower.rs`).
//! - A node without a replica forwards all requests (`access.rs`).
//!
//! Small requests make their attempts in bundles, and each is repeated by itself. The parts of a
//! pipeline join theirs with [`GroupHandle::begin`], so that one task can wait for all.
//!
//! A request that another node has forwarded starts at [`Leader::execute`] or, in a bundle, at
//! [`Leader::write_forwarded`], because its sender repeats it. So does the request of a `KvClient`
//! until the first split.

mod access;
mod admission;
mod bundles;
mod cold;
mod eviction;
mod failure;
mod follower;
mod forward;
mod handle;
mod leader;
mod memory;
mod messages;
mod opening;
mod placeholders;
mod read_index;
mod replica;
mod sessions;
mod spans;
mod types;
mod wire;

pub(super) use self::eviction::{Evictor, Groups};
pub(super) use self::failure::{NO_LEADER, lost_bundle};
pub(super) use self::forward::Stale;
pub(super) use self::handle::{Begun, GroupHandle, Source};
pub(super) use self::leader::{Leader, Write};
pub(super) use self::messages::Messages;
pub(super) use self::placeholders::{Extent, admit_rest};
pub(super) use self::read_index::serve_read_index;
pub(super) use self::replica::Replica;
pub(super) use self::sessions::{NO_SESSION, Waiting, discard_session, group_of_session};
pub(super) use self::spans::{RequestSpan, SpanQueue, random_id};
pub(super) use self::types::{Attempt, ExecuteResult, Executed, Request};
pub(super) use self::wire::response_to_wire;
