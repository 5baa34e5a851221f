//! Connects commands with the protocol of requests across partitions, which is in `cross/`.
//!
//! | file | job |
//! |---|---|
//! | `claims.rs` | Which calls wait for which locks. |
//! | `steps.rs` | The batches that carry the protocol's steps, and their pieces. |
//! | `reads.rs` | The two rounds of a read. |
//! | `composite.rs`, `transport.rs` | Replace a command by commands of one key each. |
//! | `drafts.rs` | The reads on which such a replacement depends. |
//! | `stage.rs` | Runs a script at the client's node. |
//! | `waits.rs` | What a blocking command waits for in each partition. |

mod claims;
mod composite;
mod drafts;
mod reads;
mod stage;
mod steps;
mod transport;
mod waits;

pub use self::claims::Demand;
pub use self::composite::{Composite, Located, Replacement, Setup};
pub use self::drafts::DraftRequest;
pub(super) use self::drafts::without_effect;
pub use self::reads::{Confirmation, Finding, Stamp};
pub(super) use self::reads::{confirm, observe};
pub use self::stage::{Drafting, Performance, Scene, Stage};
pub(super) use self::stage::{brief, remember};
pub(super) use self::steps::misplaced_step;
pub(super) use self::transport::{fetch, place};
pub(super) use self::waits::listen;
pub use self::waits::{Listener, Wanted};
