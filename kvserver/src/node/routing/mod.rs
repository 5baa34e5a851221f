//! Takes each request to the groups that have its keys.
//!
//! | file | job |
//! |---|---|
//! | `replicas.rs`, `routes.rs` | The groups and the node's replicas; which group has a key. |
//! | `dispatch.rs` | Runs a connection's batch, and carries it across a split. |
//! | `anywhere.rs` | Runs a read at the partition that responds first. |
//! | `gather.rs`, `merge.rs` | Runs a batch on several partitions; makes one reply of theirs. |
//! | `shared_state.rs`, `scripts.rs` | Copies users, settings and functions; and loaded scripts. |
//! | `client_batch.rs` | Runs the batch of a `KvClient`, which has its own session. |
//! | `changes.rs` | Finds the feed that has a watcher's next changes. |
//!
//! Routes may be out of date. A group checks each request against its own scope, and one that has
//! split replies `Stop::Moved`.

mod anywhere;
mod changes;
mod client_batch;
mod dispatch;
mod gather;
mod merge;
mod routes;
mod scripts;
mod shared_state;
mod table;

pub(super) use self::dispatch::Dispatcher;
pub(super) use self::gather::in_parallel;
pub(super) use self::shared_state::share_from_own_root;
pub(super) use self::table::RoutingTable;
