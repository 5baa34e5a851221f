//! The interface between the front end and its node: one trait for each kind of caller.
//!
//! No method has a default, so the node cannot inherit one by accident. `single_store.rs`
//! implements all traits for a store without a cluster.

mod broadcaster;
mod error;
mod executor;
mod feeds;
mod replication;
mod routing;
mod session;
mod single_store;
mod status;

use std::sync::Arc;

pub use self::broadcaster::Broadcaster;
pub use self::error::BackendError;
pub(crate) use self::executor::ALWAYS_WANTED;
pub use self::executor::{BatchKind, Executor, IsWanted, Part};
pub use self::feeds::Feeds;
pub use self::replication::{Replication, SyncedCopies};
pub use self::routing::{Division, Route, Routing, Selected};
pub use self::session::ClientSession;
pub(crate) use self::single_store::{SingleStore, cluster_of};
pub use self::status::{LeaderLoss, Status};

/// The cluster, as one of its nodes reaches it.
#[derive(Clone)]
pub struct Cluster {
    pub executor: Arc<dyn Executor>,
    pub routing: Arc<dyn Routing>,
    pub feeds: Arc<dyn Feeds>,
    pub broadcaster: Arc<dyn Broadcaster>,
    pub replication: Arc<dyn Replication>,
    pub status: Arc<dyn Status>,
}
