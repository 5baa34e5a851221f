//! `SLOWLOG`: the latest slow requests of this node. `connection/slow_requests.rs` adds them.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, at_least, wrong_arity};
use squall_resp::Frame;

use crate::frontend::Connection;

const GET_COUNT_DEFAULT: usize = 10;

/// `SLOWLOG GET [count]`
pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let count = match &args[2..] {
        [] => GET_COUNT_DEFAULT,
        // -1 becomes the highest count, and so means all.
        [count] => at_least(-1, count, "ERR count should be greater than or equal to -1")?,
        _ => return Err(wrong_arity("slowlog|get")),
    };
    Ok(Frame::array(connection.front.slow_log.lock().entries.iter().take(count).cloned()))
}

/// `SLOWLOG LEN`
pub fn len(connection: &mut Connection) -> Outcome {
    Ok(connection.front.slow_log.lock().entries.len().into())
}

/// `SLOWLOG RESET`
pub fn reset(connection: &mut Connection) -> Outcome {
    connection.front.slow_log.lock().entries.clear();
    Ok(Frame::OK)
}
