//! Released items that no node uses. Only `lib.rs` names this module, to re-export them.

pub mod command;
#[cfg(test)]
mod command_tests;
mod markers;
mod sessions;
mod state_machine;
mod store;

pub use sessions::Admission;
