//! The released names of renamed modules and types. Only `lib.rs` uses this file.

#![allow(missing_docs, reason = "the deprecation names the documented item")]

#[deprecated = "use `client`"]
pub mod clerk {
    pub use crate::client::{KvClient as Clerk, KvClientError as ClerkError, *};
}

#[deprecated = "use `admin_client`"]
pub mod operator {
    pub use crate::admin_client::{AdminClient as Operator, AdminError as OperatorError, *};
}

#[deprecated = "use `state_machine`"]
pub mod machine {
    pub use crate::state_machine::{KvStateMachine as KvMachine, *};
}

#[deprecated = "use `change_feed`"]
pub mod history {
    pub use crate::change_feed::{ChangeFeed as History, *};
}

#[deprecated = "use `supervisor`"]
pub mod cluster {
    pub use crate::supervisor::{EXIT_REMOVED as EXIT_EVICTED, *};
}

pub use crate::load_generator as load;

impl crate::node::NodeError {
    #[deprecated = "use `is_removed`"]
    pub fn is_evicted(&self) -> bool {
        self.is_removed()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[allow(deprecated)]
    fn old_names_for_removal_work() {
        let source = squall_raft::RaftError::Evicted.into();
        assert!(crate::node::NodeError::Stopped { id: 1, source }.is_evicted());
        assert_eq!(crate::cluster::EXIT_EVICTED, 3);
    }
}
