//! A minimal HTTP client for admin ports: one request per connection.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;
use squall_rpc::tls::{Stream, Tls};

use crate::config::{Password, Settings};

const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
const HEADERS_MAX: usize = 64;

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
    let body = get_text(settings, address, path)?;
    serde_json::from_str(&body).map_err(|_| StatusError::Malformed("JSON"))
}

/// Requests a page as [`get_json`] does, and returns its text.
///
/// # Errors
/// [`StatusError`] unless the response has status 200.
pub fn get_text(
    settings: &Settings,
    address: SocketAddr,
    path: &str,
) -> Result<String, StatusError> {
    if address.ip().is_unspecified() {
        return Err(StatusError::Unresolved);
    }
    let request = Request {
        address,
        line: &format!("GET {path}"),
        body: "",
        tls: settings.tls.as_ref(),
        password: settings.password.as_ref(),
        timeout: TIMEOUT,
    };
    request.send()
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
    let request = Request { address, line, body, tls: None, password: None, timeout };
    request.send().map_err(|error| match error {
        StatusError::Connect(_, source) | StatusError::Io(_, source) => source,
        error => io::Error::other(error),
    })
}

struct Request<'a> {
    address: SocketAddr,
    /// The method and the path.
    line: &'a str,
    /// JSON, or empty.
    body: &'a str,
    tls: Option<&'a Tls>,
    password: Option<&'a Password>,
    /// For the TLS handshake, and for each read and write.
    timeout: Duration,
}

impl Request<'_> {
    /// Returns the body of the response.
    fn send(&self) -> Result<String, StatusError> {
        let failed = |error| StatusError::Io(self.address, error);
        let mut stream = self.connect()?;
        stream.write_all(&self.encode()).map_err(failed)?;
        let mut response = String::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).map_err(failed)?;
        parse_response(&response)
    }

    fn connect(&self) -> Result<Stream, StatusError> {
        let Request { address, timeout, .. } = *self;
        let failed = |error| StatusError::Io(address, error);
        let socket = TcpStream::connect_timeout(&address, TIMEOUT)
            .map_err(|error| StatusError::Connect(address, error))?;
        socket.set_write_timeout(Some(timeout)).map_err(failed)?;
        let stream = Stream::new(socket);
        if let Some(tls) = self.tls {
            stream
                .connect(tls, address.ip(), Instant::now() + timeout)
                .map_err(|error| StatusError::Tls(address, error))?;
        }
        stream.socket().set_read_timeout(Some(timeout)).map_err(failed)?;
        Ok(stream)
    }

    fn encode(&self) -> Vec<u8> {
        let Request { address, line, body, .. } = self;
        // With HTTP/1.0 the response is not chunked, and ends with the connection.
        let mut out = format!("{line} HTTP/1.0\r\nHost: {address}\r\n").into_bytes();
        if let Some(password) = self.password {
            out.extend([b"Authorization: Bearer ", password.expose(), b"\r\n"].concat());
        }
        if !body.is_empty() {
            out.extend(b"Content-Type: application/json\r\n");
        }
        out.extend(format!("Content-Length: {}\r\n\r\n{body}", body.len()).bytes());
        out
    }
}

/// Returns the body of a response with status 200.
fn parse_response(response: &str) -> Result<String, StatusError> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = head.parse(response.as_bytes()) else {
        return Err(StatusError::Malformed("HTTP"));
    };
    // The head ends with a line break, so the body begins with a whole character.
    let body = &response[head_bytes..];
    match head.code {
        Some(200) => Ok(body.to_owned()),
        _ => Err(StatusError::Refused(body.trim().to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_status_200_gives_the_body() {
        let body = parse_response("HTTP/1.1 200 OK\r\nA: b\r\n\r\n{}\r\n\r\n").unwrap();
        assert_eq!(body, "{}\r\n\r\n");
        let refused = parse_response("HTTP/1.1 401 Unauthorized\r\n\r\nwrong password\n");
        assert!(matches!(refused, Err(StatusError::Refused(text)) if text == "wrong password"));
        for other in ["", "HTTP/1.1 200 OK\r\n", "-ERR unknown command\r\n"] {
            assert!(matches!(parse_response(other), Err(StatusError::Malformed(_))), "{other}");
        }
    }
}
