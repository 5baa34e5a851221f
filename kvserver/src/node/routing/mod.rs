//! Takes each request to the groups that have its keys.
//!
//! A request is divided into *parts*, one for each group. `send.rs` sends a part, and has the loop
//! that follows a new leader or a split. Its header says what happens to a write in doubt. If no
//! single child of a split can run a part, the file that has made the part routes its request
//! again.
//!
//! A `SET` passes `Dispatcher::execute`, `RoutingTable::send` and `GroupHandle::attempt`. On the
//! leader it continues with `Leader::write`, `Bundler::execute`, `write_bundle` and `propose`.
//!
//! | file | job |
//! |---|---|
//! | `table.rs`, `routes.rs` | The groups that the node knows; which of them has a key. |
//! | `dispatch.rs` | Makes the parts of a connection's batch. |
//! | `across/`, `ledger.rs` | Runs a request atomically in several partitions; what those share. |
//! | `turns.rs` | Queues those that have the same keys. |
//! | `stages.rs`, `strays.rs` | Runs the Lua of such a request; which scripts have become one. |
//! | `all_keys.rs`, `merge.rs` | Makes those of a call for all keys; makes one reply of theirs. |
//! | `client_batch.rs` | Makes those of a `KvClient`'s batch, which has its own session. |
//! | `client_transaction.rs` | Runs one that crosses slots, at most once. |
//! | `anywhere.rs` | Makes those of a read that any partition can serve. |
//! | `fan_out.rs` | Sends several parts in parallel. |
//! | `send.rs`, `retry.rs` | Sends one part; decides whether and where to send it again. |
//! | `part.rs`, `numbering.rs` | A part's group after a split; its session and number. |
//! | `shared_state.rs`, `scripts.rs` | Copies users, settings and functions; and loaded scripts. |
//! | `changes.rs` | Finds the feed that has a watcher's next changes. |
//!
//! Routes may be out of date. A group checks each request against its own scope, and one that has
//! split refuses it: the state machine returns `Stop::Moved`, which becomes `Attempt::StaleRoute`.

mod across;
mod all_keys;
mod anywhere;
mod changes;
mod client_batch;
mod client_transaction;
mod dispatch;
mod fan_out;
mod ledger;
mod merge;
mod numbering;
mod part;
mod retry;
mod routes;
mod scripts;
mod send;
mod shared_state;
mod stages;
mod strays;
mod table;
mod turns;

pub(super) use self::dispatch::Dispatcher;
pub(super) use self::shared_state::share_from_own_root;
pub(super) use self::table::RoutingTable;
