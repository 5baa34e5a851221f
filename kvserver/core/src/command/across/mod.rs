//! Connects commands with the protocol of requests across partitions, which is in `cross/`.
//!
//! | file | job |
//! |---|---|
//! | `claims.rs` | Which calls wait for which locks. |
//! | `steps.rs` | The batches that carry the protocol's steps, and their pieces. |
//! | `reads.rs` | The two rounds of a read. |

mod claims;
mod reads;
mod steps;

pub use self::claims::Demand;
pub use self::reads::{Confirmation, Finding, Stamp};
pub(super) use self::reads::{confirm, observe};
pub(super) use self::steps::misplaced_step;
