//! Released names that the server itself does not use. Only `lib.rs` imports this module.

mod renamed;

#[doc(hidden)]
pub use renamed::*;

/// The Redis protocol: requests in, replies out, and the loop that serves one connection.
///
/// [`RequestParser`](resp::RequestParser) decodes requests and [`Reply`](resp::Reply) encodes
/// results. [`FrontEnd`](resp::FrontEnd) serves connections, and passes the commands of the store
/// to a [`Backend`](resp::Backend).
pub mod resp {
    pub use squall_api::limits::Limits;
    pub use squall_client::RespClient;
    pub use squall_kvserver_core::command::Refusal;
    pub use squall_kvserver_frontend::{
        Backend, BackendError, ClientSession, Clients, FrontEnd, FrontEndOptions, OutputBuffer,
        ProtocolError, RedisServer, Request, RequestParser, ServerInfo, protected_mode_refusal,
    };
    pub use squall_resp::{DecodeError, Protocol, Reply, split_inline};

    /// The released name of [`OutputBuffer`].
    #[deprecated = "use `OutputBuffer`"]
    pub type BacklogWriter = OutputBuffer;
}

/// The latest changes of the store, for watchers.
///
/// All replicas assign the same revisions, so a watcher can resume at any node without loss,
/// repetition or reordering. A node that lacks the next changes returns
/// [`Compacted`](change_feed::Compacted), and the watcher reads the keys again.
pub mod change_feed {
    pub use squall_kvserver_frontend::change_feed::{ChangeFeed, Compacted, Filter, Page};
}

/// The commands: their table, parsing and execution. Error texts are those of Redis 7.0.
pub mod command {
    pub use squall_kvserver_core::command::{
        Context, Range, Spec, refusal_reply, table, transaction,
    };
    pub use squall_kvserver_core::{
        ConnectionCommand, Kind, Read, Write, execute, find, may_grow, query, validate,
    };
}

/// The keys and values, in buckets that snapshots share.
pub mod store {
    pub use squall_api::prefix_end;
    pub use squall_kvserver_core::store::{
        Change, ChangeKind, Record, ScanPage, SnapshotError, Store, StoreView,
    };
}

/// Applies log entries to the store and the sessions.
pub mod state_machine {
    pub use squall_kvserver_core::state_machine::{
        ApplyError, KvStateMachine, MachineOptions, MachineStats, MachineView, Proposal,
        ProposalError, SnapshotSummary,
    };
}

/// Deduplicates retried requests.
pub mod session {
    pub use squall_api::SessionError;
    pub use squall_api::limits::SessionLimits;
    pub use squall_kvserver_core::Admission;
    pub use squall_kvserver_core::state_machine::sessions::Sessions;
}
