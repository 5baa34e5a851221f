//! The trait by which a state machine writes a snapshot. The algorithm does not use it; it is here
//! so that a deterministic state machine can implement it without depending on `squall-raft`.

extern crate std;

use alloc::boxed::Box;
use std::io::{self, Write};

/// The state at one index.
pub trait SnapshotView: Send {
    /// Writes the whole state. Must pass on the errors of `out`.
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
}
