//! Which calls of a batch fail when memory or disks are full, and which still run.
//!
//! The leader admits an entry as a whole. After a refusal, the connection proposes the batch again
//! without the calls that fail. For other callers the node does that, with a *placeholder* in the
//! position of each such call.

use super::{Call, Flags, flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    Memory,
    Disk,
}

impl Shortage {
    /// Returns the flags of the commands that fail. A script checks the memory limit by itself.
    pub const fn refused_flags(self) -> Flags {
        match self {
            Shortage::Memory => flag::DENYOOM,
            Shortage::Disk => flag::DENYOOM.union(flag::LUA),
        }
    }

    /// Whether `call` fails. A transaction fails as a whole.
    pub fn refuses(self, call: &Call) -> bool {
        call.has(self.refused_flags())
    }

    /// Whether it explains the refusal of `calls`, and leaves some of them to run.
    pub fn divides(self, calls: &[Call]) -> bool {
        let is_refused = |call| self.refuses(call);
        calls.iter().any(is_refused) && !calls.iter().all(is_refused)
    }

    /// Whether `call` runs and may end the shortage at once. Disks need a snapshot first.
    pub fn may_end_with(self, call: &Call) -> bool {
        self == Shortage::Memory && !call.is_query() && !self.refuses(call)
    }
}
