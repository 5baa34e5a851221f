//! Gives a node what its own replica would, for a partition that it lacks.
//!
//! The node keeps one call open to the partition's leader. The response comes with the next event
//! for its clients, or after half a second. It names the leader and the members, and has the
//! figures of the store. A call that fails shows at once that the leader may have changed.
//!
//! | file | job |
//! |---|---|
//! | `view.rs` | At the node that lacks the partition: finds the leader, and delivers events. |
//! | `serve.rs` | At a replica: responds from its backlog. |
//! | `changes.rs` | Both sides of a watcher's request. |
//! | `wire.rs` | The messages of `KV_POLL`. |

mod changes;
mod serve;
mod view;
mod wire;

pub(super) use self::changes::serve_changes;
pub(super) use self::serve::serve_poll;
pub(super) use self::view::Remote;
