//! Which calls of a batch fail when memory or disks are full, and which still run.
//!
//! The leader admits an entry as a whole. After a refusal, the connection (`resp/refusals.rs`) or
//! the leader (`node/refusals.rs`) proposes the batch again without the calls that fail.

use super::{Call, flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Memory,
    Disk,
}

impl Shortage {
    /// Returns the flags of the commands that fail. A script checks the memory limit by itself.
    pub const fn refused_flags(self) -> u32 {
        match self {
            Shortage::Memory => flag::DENYOOM,
            Shortage::Disk => flag::DENYOOM | flag::LUA,
        }
    }

    /// Whether `call` fails. A transaction fails as a whole.
    pub fn refuses(self, call: &Call) -> bool {
        call.all().any(|call| call.spec.has(self.refused_flags()))
    }

    /// Whether it explains the refusal of `calls`, and leaves some of them to run.
    pub fn divides(self, calls: &[Call]) -> bool {
        (1..calls.len()).contains(&calls.iter().filter(|call| self.refuses(call)).count())
    }

    /// Whether `call` runs and may end the shortage at once. Disks need a snapshot first.
    pub fn may_end_with(self, call: &Call) -> bool {
        self == Shortage::Memory && !call.is_query() && !self.refuses(call)
    }
}
