//! `SLOWLOG` and `COMMANDLOG`: the latest slow or large requests of this node.
//! `connection/slow_requests.rs` adds them.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, at_least, is, keyword};
use squall_resp::Frame;

use crate::Connection;
use crate::shared::CommandLogKind;

const GET_COUNT_DEFAULT: usize = 10;

/// Returns the log that a subcommand uses, and its other arguments.
fn parse(args: &[Bytes]) -> Parsed<(CommandLogKind, &[Bytes])> {
    let operands = &args[2..];
    let Some((name, others)) = operands.split_last().filter(|_| is(&args[0], "COMMANDLOG")) else {
        return Ok((CommandLogKind::Slow, operands));
    };
    match &*keyword(name) {
        "SLOW" => Ok((CommandLogKind::Slow, others)),
        "LARGE-REQUEST" => Ok((CommandLogKind::LargeRequest, others)),
        "LARGE-REPLY" => Ok((CommandLogKind::LargeReply, others)),
        _ => Err(Frame::error(
            "ERR type should be one of the following: slow, large-request, large-reply",
        )),
    }
}

/// `SLOWLOG GET [count]` and `COMMANDLOG GET count type`
pub fn get(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (kind, operands) = parse(args)?;
    let count = match operands {
        [] => GET_COUNT_DEFAULT,
        // -1 becomes the highest count, and so means all.
        [count] => at_least(-1, count, "ERR count should be greater than or equal to -1")?,
        _ => return Err(super::too_many_arguments(args)),
    };
    Ok(Frame::array(connection.front.command_logs.lock(kind).entries.iter().take(count).cloned()))
}

/// `SLOWLOG LEN` and `COMMANDLOG LEN type`
pub fn len(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (kind, _) = parse(args)?;
    Ok(connection.front.command_logs.lock(kind).entries.len().into())
}

/// `SLOWLOG RESET` and `COMMANDLOG RESET type`
pub fn reset(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (kind, _) = parse(args)?;
    connection.front.command_logs.lock(kind).entries.clear();
    Ok(Frame::OK)
}
