//! The commands for keys of any type and for whole databases, in the shape that `prelude.rs`
//! describes.

pub(super) mod database;
pub(super) mod debug;
pub(super) mod dump;
pub(super) mod eviction;
pub(super) mod expiry;
pub(super) mod key;
pub(super) mod object;
pub(super) mod range;
pub(super) mod revision;
pub(super) mod slots;
pub(super) mod sort;
pub(super) mod version;
