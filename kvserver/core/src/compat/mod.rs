//! Released items that no node uses. Only `lib.rs` names this module, to re-export them.

mod sessions;
mod store;

pub use sessions::Admission;
