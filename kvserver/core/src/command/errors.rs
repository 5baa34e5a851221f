//! The error replies that several commands share. Their texts are those of Redis.

use alloc::string::String;

use bytes::Bytes;
use squall_resp::{Frame, error};

/// Redis quotes this much of an argument.
const QUOTED_BYTES_MAX: usize = 128;

pub const SYNTAX_ERROR: Frame = Frame::error("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: Frame =
    Frame::error("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: Frame = Frame::error("ERR value is not a valid float");
pub(crate) const NO_SUCH_KEY: Frame = Frame::error("ERR no such key");
pub(crate) const OVERFLOW: Frame = Frame::error("ERR increment or decrement would overflow");
pub(crate) const WRONG_TYPE: Frame =
    Frame::error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const OUT_OF_MEMORY: Frame =
    Frame::error("OOM command not allowed when used memory > 'maxmemory'.");

/// Returns the error unless the condition holds. A literal is the text of the error.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $text:literal) => {
        $crate::ensure!($condition, $crate::command::prelude::error!($text))
    };
    ($condition:expr, $error:expr) => {{
        let holds: bool = $condition;
        if !holds {
            return Err($error);
        }
    }};
}
pub use ensure;

pub fn wrong_arity(name: &str) -> Frame {
    error!("ERR wrong number of arguments for '{name}' command")
}

/// Returns a command's name for an error message.
pub fn name(args: &[Bytes]) -> String {
    text(&args[0]).to_ascii_lowercase()
}

/// Returns the start of an argument for an error message.
pub fn text(argument: &[u8]) -> alloc::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(QUOTED_BYTES_MAX)])
}
