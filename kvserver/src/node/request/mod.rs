//! The path of a request from its arrival at a node to its replies.
//!
//! 1. [`GroupHandle::write`] numbers the write of a Redis client, so that it runs once.
//! 2. [`GroupHandle::route`] finds the leader, and repeats attempts.
//! 3. An attempt is `Follower::read` on this node, `Follower::forward`, or [`Leader::execute`].
//!    A node without a replica always forwards (`access.rs`). Small requests make their attempts in
//!    bundles, and each retries by itself.
//!
//! A request that another node has forwarded starts at [`Leader::execute`]: its sender has done the
//! earlier steps. So does a `KvClient`'s request until the first split. After that, it starts at
//! the dispatcher (`routing/client_batch.rs`), which enters step 2 for each partition.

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
mod numbered;
mod placeholders;
mod read_index;
mod replica;
mod rpc;
mod sessions;
mod spans;

use squall_client::execute::{ExecuteFailure, Executed};
use squall_resp::Frame;

pub(super) use self::eviction::{Evictor, Groups};
pub(super) use self::failure::{NO_LEADER, lost_bundle};
pub(super) use self::forward::Stale;
pub(super) use self::handle::{GroupHandle, Source};
pub(super) use self::leader::{Leader, Write, opens_session};
pub(super) use self::messages::Messages;
pub(super) use self::placeholders::execute_admitted;
pub(super) use self::read_index::serve_read_index;
pub(super) use self::replica::Replica;
pub(super) use self::rpc::response_to_wire;
pub(super) use self::sessions::group_of_session;
pub(super) use self::spans::{RequestSpan, SpanQueue, random_id};

pub(super) type ExecuteResult = Result<Executed<Frame>, ExecuteFailure>;
