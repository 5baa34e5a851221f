//! Deprecated aliases of renamed items.
#![allow(missing_docs, reason = "each deprecation note names the documented item")]

use std::path::Path;

use crate::group::{GroupConfig, GroupHandle, ReadCheck, ReadMode, RecoveredState, StateMachine};
use crate::wal::{Identity, Recovered, Wal, WalError, WalOptions};

#[deprecated = "renamed to `ReadMode`"]
pub type Reads = ReadMode;
#[deprecated = "renamed to `RecoveredState`"]
pub type Found = RecoveredState;
#[deprecated = "renamed to `ReadCheck`"]
pub type Witness = ReadCheck;

#[allow(deprecated)]
impl GroupConfig {
    /// Copies the deprecated fields that are set to their replacements.
    pub(crate) fn with_aliases(mut self) -> GroupConfig {
        if !self.founders.is_empty() {
            self.initial_members = std::mem::take(&mut self.founders);
        }
        // The group decides this, whatever the caller has set.
        self.raft.joins = false;
        self
    }
}

impl<M: StateMachine> GroupHandle<M> {
    #[deprecated = "renamed to `read_check`"]
    pub fn witness(&self) -> ReadCheck {
        self.read_check()
    }

    #[deprecated = "renamed to `unquiesce`"]
    pub fn rouse(&self) {
        self.unquiesce();
    }
}

impl Wal {
    #[deprecated = "renamed to `open_or_repair`"]
    pub fn open_or_mend(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        Wal::open_or_repair(dir, identity, options)
    }
}
