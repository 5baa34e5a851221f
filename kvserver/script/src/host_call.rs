//! The way of `redis.call` from Lua to the [`Host`] and back. `interpreter.rs` binds it for a run.

use std::iter::once;

use mlua::{MultiValue, Result, Table, Value};
use squall_resp::Frame;

use crate::convert::Word;
use crate::native::{Context, VALUE_STEPS};
use crate::{Host, convert};

/// For `redis.call` itself. Its arguments, its reply and the command cost extra.
const HOST_CALL_STEPS: usize = 4 * VALUE_STEPS;

/// Whether a run may call commands that write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

/// A table with the words of a command, their count, and whether only the user's permission is
/// wanted. Without a table and count, the command's name and its arguments follow.
///
/// mlua reads the name as bytes, without the handle of a [`Value`]. That would round a number,
/// so it does not suit the arguments.
type Request = (Option<Table>, Option<usize>, bool, Option<Word>, MultiValue);

/// The function `host` of `lua/`. Returns the reply and whether it is an error.
pub(crate) fn call_host(
    context: Context,
    host: &mut dyn Host,
    access: Access,
    (table, count, is_acl_check, name, values): Request,
) -> Result<(Value, bool)> {
    context.safepoint(HOST_CALL_STEPS)?;
    let command = match table.as_ref().zip(count) {
        Some((table, count)) => {
            let words = (0..count).map(|index| table.raw_get(index + 1).map(Word::Right));
            convert::to_command(context, words)?
        }
        None => {
            let name = once(name.unwrap_or(Word::Right(Value::Nil)));
            convert::to_command(context, name.chain(values.into_iter().map(Word::Right)).map(Ok))?
        }
    };
    let protocol = context.state().protocol;
    let reply = match command {
        Ok(command) if is_acl_check => {
            if !host.is_command(&command[0]) {
                Frame::error("ERR Invalid command passed to redis.acl_check_cmd()")
            } else if context.shared.dialect.follows_redis_8() && !host.fits_arity(&command) {
                Frame::error("ERR Wrong number of args for redis.acl_check_cmd()")
            } else {
                return Ok((Value::Boolean(host.permits(command)), false));
            }
        }
        Ok(command) => host.call(command, protocol, access == Access::ReadOnly),
        Err(reply) => reply,
    };
    context.charge(host.take_steps() as usize)?;
    let is_error = reply.is_error();
    let value = match reply {
        // Only an allocation gains from lifting the limit.
        Frame::Integer(_) => convert::to_lua(context, reply, protocol)?,
        _ => context.lifted(|| convert::to_lua(context, reply, protocol))?,
    };
    Ok((value, is_error))
}
