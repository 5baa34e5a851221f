//! Released items that the server itself does not use. Only `lib.rs` imports this module.

mod backend;
mod backend_feed;
mod unwind_safety;

pub use self::backend::Backend;
