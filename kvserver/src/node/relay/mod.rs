//! Gives a node what its own replica would, for a partition that it lacks.
//!
//! The node keeps one call open to the partition's leader. The response comes with the next event
//! for its clients, or after half a second. It names the leader and the members, and has the
//! figures of the store. A call that fails shows at once that the leader may have changed.
//!
//! | file | job |
//! |---|---|
//! | `remote.rs` | At the node that lacks the partition: finds the leader, and delivers events. |
//! | `serve.rs` | At a replica: responds from its backlog. |
//! | `changes.rs` | Both sides of a watcher's request. |
//! | `wire.rs` | The messages of `KV_RELAY`. |

mod changes;
mod remote;
mod serve;
mod wire;

pub(super) use self::changes::serve_changes;
pub(super) use self::remote::Remote;
pub(super) use self::serve::serve_poll;
