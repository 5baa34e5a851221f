//! Values of the Redis protocol, shared by the server and its script engine.
//!
//! Nothing here blocks, except as far as a reader or writer passed in does.
//!
//! ```
//! use squall_resp::{Frame, Protocol};
//!
//! let mut out = Vec::new();
//! Frame::Double(1.5).write_to(Protocol::Resp2, &mut out)?;
//! assert_eq!(out, b"$3\r\n1.5\r\n");
//! # Ok::<(), std::io::Error>(())
//! ```

#![forbid(unsafe_code)]

mod decode;
mod encode;
mod frame;
pub mod glob;
mod grisu;
mod inline;
mod number;
mod reply;
#[doc(hidden)]
pub mod stream;

pub use decode::{DEPTH_MAX, DecodeError};
pub use frame::{Aggregate, Bulks, Frame, Protocol};
pub use inline::split_inline;
pub use number::{format_digits, format_double, format_short, parse_double, parse_integer};
pub use reply::Reply;
