//! A minimal HTTP client for admin ports: one request per connection.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;
use squall_rpc::tls::Stream;

use crate::config::Settings;

const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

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

/// Requests `path` from a node's admin port, with the cluster's certificates and password. Blocks
/// for up to 2 s per step.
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
    let body = exchange(Some(settings), address, &format!("GET {path}"), "", TIMEOUT)?;
    serde_json::from_str(&body).map_err(|_| StatusError::Malformed("JSON"))
}

/// Sends a `GET` for `path`; see [`request`].
pub fn get(address: SocketAddr, path: &str, timeout: Duration) -> io::Result<String> {
    request(address, &format!("GET {path}"), "", timeout)
}

/// Sends `line`, such as `POST /path`, with a JSON `body` and without TLS, and returns the
/// response's body. Blocks for up to 2 s to connect, and up to `timeout` per read.
///
/// # Errors
/// If the connection fails or the status is not 200.
pub fn request(
    address: SocketAddr,
    line: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<String> {
    exchange(None, address, line, body, timeout).map_err(|error| match error {
        StatusError::Connect(_, source) | StatusError::Io(_, source) => source,
        error => io::Error::other(error),
    })
}

fn exchange(
    settings: Option<&Settings>,
    address: SocketAddr,
    line: &str,
    body: &str,
    timeout: Duration,
) -> Result<String, StatusError> {
    let failed = |error| StatusError::Io(address, error);
    let socket = TcpStream::connect_timeout(&address, TIMEOUT)
        .map_err(|error| StatusError::Connect(address, error))?;
    socket.set_write_timeout(Some(timeout)).map_err(failed)?;
    let mut stream = Stream::new(socket);
    if let Some(tls) = settings.and_then(|settings| settings.tls.as_ref()) {
        stream
            .connect(tls, address.ip(), Instant::now() + timeout)
            .map_err(|error| StatusError::Tls(address, error))?;
    }
    stream.socket().set_read_timeout(Some(timeout)).map_err(failed)?;
    // With HTTP/1.0 the response is not chunked, and ends with the connection.
    let mut request = format!("{line} HTTP/1.0\r\nHost: {address}\r\n").into_bytes();
    if let Some(password) = settings.and_then(|settings| settings.password.as_ref()) {
        request.extend([b"Authorization: Bearer ", password.expose(), b"\r\n"].concat());
    }
    if !body.is_empty() {
        request.extend(b"Content-Type: application/json\r\n");
    }
    request.extend(format!("Content-Length: {}\r\n\r\n{body}", body.len()).bytes());
    stream.write_all(&request).map_err(failed)?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).map_err(failed)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(StatusError::Malformed("HTTP"))?;
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        _ => Err(StatusError::Refused(body.trim().to_owned())),
    }
}
