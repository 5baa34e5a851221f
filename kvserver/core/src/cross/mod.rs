//! The protocol of requests across partitions, as a partition sees it. It knows no command and no
//! value. The client's node drives it; see `node/routing/across/` in the server.
//!
//! | file | job |
//! |---|---|
//! | `participant.rs` | The state machine. Its header explains the protocol. |
//! | `step.rs` | Its messages. |
//! | `claim.rs`, `locks.rs` | What a request uses; which claims are held. |
//! | `encoding.rs` | All of these in entries and snapshots. |

mod claim;
mod encoding;
mod locks;
mod participant;
mod step;
#[cfg(test)]
mod tests;

pub use self::claim::{Claim, KeySet, Mode};
pub(crate) use self::encoding::{Encoded, encoded_enum, encoded_struct};
pub use self::locks::Locks;
pub use self::participant::{Outbox, Overdue, Participant};
pub use self::step::{Ack, AttemptId, IfLocked, Position, Runner, Step, Verdict};
