//! The client of a node's admin port, for `kvctl` and for nodes that look for their cluster's id.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;
use squall_rpc::tls::Stream;

use crate::config::Settings;

const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Why an HTTP request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum StatusError {
    #[error("its name cannot be resolved")]
    Unresolved,
    #[error("cannot reach {0}")]
    Connect(SocketAddr, #[source] io::Error),
    #[error("no encrypted connection to {0}")]
    Tls(SocketAddr, #[source] io::Error),
    #[error("{0} does not answer")]
    Io(SocketAddr, #[source] io::Error),
    /// The status is not 200; this is the body.
    #[error("{0}")]
    Refused(String),
    #[error("the answer is not {0}")]
    Malformed(&'static str),
}

/// Requests `path` from the admin port at `address`. Blocks for up to 2 s per step.
///
/// # Errors
/// [`StatusError`] unless the response is JSON with status 200.
pub fn get_json(
    settings: &Settings,
    address: SocketAddr,
    path: &str,
) -> Result<Value, StatusError> {
    if address.ip().is_unspecified() {
        return Err(StatusError::Unresolved);
    }
    let failed = |error| StatusError::Io(address, error);
    let socket = TcpStream::connect_timeout(&address, TIMEOUT)
        .map_err(|error| StatusError::Connect(address, error))?;
    socket.set_write_timeout(Some(TIMEOUT)).map_err(failed)?;
    let mut stream = Stream::new(socket);
    if let Some(tls) = &settings.tls {
        stream
            .connect(tls, address.ip(), Instant::now() + TIMEOUT)
            .map_err(|error| StatusError::Tls(address, error))?;
    }
    stream.socket().set_read_timeout(Some(TIMEOUT)).map_err(failed)?;
    let mut request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n").into_bytes();
    if let Some(password) = &settings.password {
        request.extend([b"Authorization: Bearer ", password.expose(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).map_err(failed)?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).map_err(failed)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(StatusError::Malformed("HTTP"))?;
    if !head.starts_with("HTTP/1.1 200") {
        return Err(StatusError::Refused(body.trim().to_owned()));
    }
    serde_json::from_str(body).map_err(|_| StatusError::Malformed("JSON"))
}
