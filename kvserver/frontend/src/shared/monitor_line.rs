//! Shows a call to other clients, in `MONITOR` and `SLOWLOG`, without its passwords.

use std::fmt::{Display, Write};

use squall_kvserver_core::command::prelude::is;
use squall_kvserver_core::command::{Call, Local, migrate};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use crate::unix_time;

/// A monitor sees this much of an argument.
const SHOWN_BYTES_MAX: usize = 64 * 1024;
pub(crate) const REDACTED: &[u8] = b"(redacted)";
const BELL: u8 = 0x07;
const BACKSPACE: u8 = 0x08;
const SECRET_PARAMETERS: [&str; 5] =
    ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];

/// Returns the line of `MONITOR`. `source` is the client's address, or `lua`.
pub(crate) fn monitor_line(database: usize, source: &dyn Display, call: &Call) -> Frame {
    let now = unix_time();
    let mut line = format!("{}.{:06} [{database} {source}]", now.as_secs(), now.subsec_micros());
    for argument in paced(call.all().flat_map(redacted)) {
        line += " \"";
        for &byte in argument.iter().take(SHOWN_BYTES_MAX) {
            // In these three cases Redis's escapes differ from Rust's.
            match byte {
                b'\'' => line.push('\''),
                BELL => line += "\\a",
                BACKSPACE => line += "\\b",
                _ => _ = write!(line, "{}", byte.escape_ascii()),
            }
        }
        line.push('"');
    }
    Frame::Status(line.into())
}

/// Returns the arguments without passwords.
pub(crate) fn redacted(call: &Call) -> impl Iterator<Item = &[u8]> {
    call.args
        .iter()
        .enumerate()
        .map(move |(at, argument)| if is_secret(call, at) { REDACTED } else { &argument[..] })
}

/// Whether the argument at this position may be a password.
fn is_secret(call: &Call, at: usize) -> bool {
    let follows = |distance, word| at >= distance && is(&call.args[at - distance], word);
    match call.spec.action.local {
        Some(Local::Auth) => at > 0,
        Some(Local::AclSetuser) => at > 1,
        Some(Local::Migrate) => migrate::is_secret(&call.args, at),
        Some(Local::Hello) => follows(1, "AUTH") || follows(2, "AUTH"),
        Some(Local::ConfigSet) => SECRET_PARAMETERS.iter().any(|name| follows(1, name)),
        _ => false,
    }
}
