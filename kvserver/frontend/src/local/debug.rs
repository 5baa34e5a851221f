//! The part of `DEBUG` that concerns a connection. The test suites of clients use it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, double, ensure, is, text};
use squall_resp::{Frame, Protocol, error};

use crate::Connection;

/// One day.
const SLEEP_SECONDS_MAX: f64 = 86_400.0;
/// Redis's example of an attribute, a type that `Frame` lacks.
const ATTRIBUTE: &[u8] = b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n";

/// `DEBUG SLEEP seconds`. It delays only this connection.
pub fn sleep(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let duration = Duration::from_secs_f64(double(&args[2])?.clamp(0.0, SLEEP_SECONDS_MAX));
    // Unlike other waits, this one counts as the command's time, so that tests can make a slow one.
    let received = connection.session.received;
    connection.wait_until(Instant::now() + duration, |_| false);
    connection.session.received = received;
    Ok(Frame::OK)
}

/// `DEBUG ERROR text`
pub fn error(args: &[Bytes]) -> Outcome {
    Err(error!("{}", String::from_utf8_lossy(&args[2])))
}

/// `DEBUG LOG message`
pub fn log(args: &[Bytes]) -> Outcome {
    log::info!("DEBUG LOG: \"{}\"", text(&args[2]).escape_debug());
    Ok(Frame::OK)
}

/// `DEBUG PROTOCOL type`
pub fn protocol(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let type_name = &args[2];
    let is_resp3 = connection.protocol == Protocol::Resp3;
    if is(type_name, "PUSH") {
        ensure!(is_resp3, "ERR RESP2 is not supported by this command");
        connection.trailing.push(Frame::Push(vec!["server-cpu-usage".into(), Frame::Integer(42)]));
        return Ok("Some real reply following the push reply".into());
    }
    if is(type_name, "ATTRIB") && is_resp3 {
        connection.write_encoded(ATTRIBUTE);
    }
    squall_kvserver_core::command::example(type_name)
}
