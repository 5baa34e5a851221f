//! The commands of each data type, in the shape that `prelude.rs` describes.
//!
//! Redis checks some arguments only after the key, and the first fault decides the reply. Such a
//! command parses them inside its closure. Stored entries must replay as before, so the order of
//! checks, the events and the count in `store.work` are all part of a command's result.

pub(super) mod array;
pub(super) mod bitmap;
pub(super) mod bloom;
pub(super) mod collection;
pub(super) mod geo;
pub(super) mod hash;
pub(super) mod hyperloglog;
pub(super) mod json;
pub(super) mod list;
mod long_double;
pub(super) mod set;
pub(super) mod sorted_set;
pub(super) mod stream;
pub(super) mod string;
