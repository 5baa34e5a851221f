//! The requests of the RPC `KV_VIEWS`, by which a backup gets all partitions at one moment. The
//! nodes hold *views* of that moment, which share memory with their stores.

use serde::{Deserialize, Serialize};

use super::GroupId;

/// A node drops the views of a backup for which it receives no request in this time.
pub const VIEWS_IDLE_SECONDS_MAX: u64 = 60;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ViewsRequest {
    /// A random number that names the backup.
    pub id: u64,
    pub step: ViewsStep,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ViewsStep {
    /// Has each partition's leader hold a view or, with `prefers_own`, this node if it has the
    /// partition. The response lists groups and holders. It is empty if the store has no
    /// partitions, or lacks the feature level.
    Take {
        prefers_own: bool,
    },
    /// Between nodes. The response says whether the partition still had that revision.
    Hold {
        group: GroupId,
        revision: u64,
    },
    /// Writes a view as a file. The response is a [`WrittenView`] or, until that is ready, null.
    Write {
        group: GroupId,
    },
    Keep,
    Drop,
}

/// A file that `KV_BACKUP` serves.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WrittenView {
    pub backup_id: u64,
    pub index: u64,
    pub total_bytes: u64,
}
