//! The admin port's HTTP server side: one request and its response, each within a deadline.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use squall_hook::spawn_named;
use squall_rpc::tls::Stream;

const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;
const BODY_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Request {
    pub path: String,
    /// The password in `Authorization`.
    pub bearer: Option<Vec<u8>>,
    /// The name in `Host`; `None` for an address, or without the header.
    pub host_name: Option<String>,
    pub metrics_format: MetricsFormat,
    /// The JSON of a `POST`, which only the console's own page can send from a browser.
    pub body: Option<Vec<u8>>,
}

/// The format of `/metrics` that a request accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MetricsFormat {
    /// Prometheus' text format.
    Text,
    OpenMetrics,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Ok,
    BadRequest,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    Conflict,
    ContentTooLarge,
    HeadersTooLarge,
    InternalError,
    Unavailable,
}

impl Status {
    fn code_and_reason(self) -> &'static str {
        match self {
            Self::Ok => "200 OK",
            Self::BadRequest => "400 Bad Request",
            Self::Unauthorized => "401 Unauthorized",
            Self::Forbidden => "403 Forbidden",
            Self::NotFound => "404 Not Found",
            Self::MethodNotAllowed => "405 Method Not Allowed",
            Self::Conflict => "409 Conflict",
            Self::ContentTooLarge => "413 Content Too Large",
            Self::HeadersTooLarge => "431 Request Header Fields Too Large",
            Self::InternalError => "500 Internal Server Error",
            Self::Unavailable => "503 Service Unavailable",
        }
    }
}

/// How a request that was served ends.
pub(super) enum Outcome {
    Respond(Response),
    /// The response was too large for memory, and has been written already.
    Streamed,
}

pub(crate) struct Response {
    pub status: Status,
    content_type: &'static str,
    pub body: String,
}

impl Response {
    pub fn ok(content_type: &'static str, body: String) -> Self {
        Self { status: Status::Ok, content_type, body }
    }

    pub fn text(status: Status, body: impl Into<String>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    pub fn busy() -> Self {
        Self::text(Status::Unavailable, "too many requests are in progress; try again\n")
    }

    /// Formats a value for people: indented, and with sorted keys.
    pub fn json(value: &impl Serialize) -> Self {
        Self::ok("application/json", format!("{:#}\n", json!(value)))
    }

    pub fn write_to(&self, mut stream: &Stream) -> io::Result<()> {
        let head = head(self.status, self.content_type, Some(self.body.len() as u64));
        stream.write_all(head.as_bytes())?;
        stream.write_all(self.body.as_bytes())?;
        stream.end()
    }
}

/// The body of a successful response whose length is unknown. Its first write sends the head.
/// Without [`Self::end`], the client sees a failure.
pub(super) struct ChunkedBody<'a> {
    stream: &'a Stream,
    content_type: &'static str,
    has_begun: Cell<bool>,
}

impl<'a> ChunkedBody<'a> {
    pub fn new(stream: &'a Stream, content_type: &'static str) -> Self {
        Self { stream, content_type, has_begun: Cell::new(false) }
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun.get()
    }

    pub fn end(self) -> io::Result<()> {
        self.write_chunk(&[])?;
        self.stream.end()
    }

    /// An empty chunk is the last one.
    fn write_chunk(&self, bytes: &[u8]) -> io::Result<()> {
        let mut stream = self.stream;
        if !self.has_begun.replace(true) {
            stream.write_all(head(Status::Ok, self.content_type, None).as_bytes())?;
        }
        stream.write_all(&[format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat())
    }
}

impl Write for &ChunkedBody<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !bytes.is_empty() {
            self.write_chunk(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Without `body_bytes`, the body must come in chunks.
pub(super) fn head(status: Status, content_type: &str, body_bytes: Option<u64>) -> String {
    let status = status.code_and_reason();
    let length = match body_bytes {
        Some(bytes) => format!("Content-Length: {bytes}"),
        None => "Transfer-Encoding: chunked".into(),
    };
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n{length}\r\n\
         Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: DENY\r\n\
         Connection: close\r\n\r\n"
    )
}

/// Runs `exchange`, and ends the connection if that takes longer than `limit`. A socket's own
/// timeouts start again with each byte.
pub(super) fn within<R>(
    limit: Duration,
    stream: &Arc<Stream>,
    exchange: impl FnOnce(&Stream) -> io::Result<R>,
) -> io::Result<R> {
    // The return drops the sender, which ends the watching task.
    let (_running, ended) = mpsc::channel::<()>();
    let watched = Arc::clone(stream);
    spawn_named("admin-deadline", move || {
        if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            let _ = watched.socket().shutdown(Shutdown::Both);
        }
    });
    exchange(stream)
}

/// Reads a request, and its body if `reserve` grants the bytes. The inner error is the response to
/// a bad request.
pub(crate) fn read_request(
    mut stream: impl Read,
    reserve: impl Fn(usize) -> bool,
) -> io::Result<Result<Request, Response>> {
    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    loop {
        let count = stream.read(&mut buffer)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        head.extend_from_slice(&buffer[..count]);
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        return Ok(match request.parse(&head) {
            Ok(httparse::Status::Complete(end)) => {
                let mut request = interpret(&request, reserve);
                if let Ok(Request { body: Some(body), .. }) = &mut request {
                    head[end..].chain(stream).read_exact(body)?;
                }
                request
            }
            Ok(httparse::Status::Partial) if head.len() < REQUEST_BYTES_MAX => continue,
            Ok(httparse::Status::Partial) => {
                Err(Response::text(Status::HeadersTooLarge, "the request is too long\n"))
            }
            Err(error) => {
                Err(Response::text(Status::BadRequest, format!("not an HTTP request: {error}\n")))
            }
        });
    }
}

/// Checks a request's head. The body of a `POST` is allocated, but not yet read.
fn interpret(
    head: &httparse::Request<'_, '_>,
    reserve: impl Fn(usize) -> bool,
) -> Result<Request, Response> {
    if is_from_another_site(head) {
        return Err(Response::text(Status::Forbidden, "requests from other sites are refused\n"));
    }
    let body = match body_bytes(head)? {
        Some(bytes) if !reserve(bytes) => return Err(Response::busy()),
        Some(bytes) => Some(vec![0; bytes]),
        None => None,
    };
    let accept = String::from_utf8_lossy(header(head, "accept").unwrap_or_default());
    Ok(Request {
        path: head.path.unwrap_or_default().to_owned(),
        body,
        bearer: header(head, "authorization").and_then(bearer),
        host_name: header(head, "host").and_then(|host| host_name(&String::from_utf8_lossy(host))),
        metrics_format: metrics_format(&accept),
    })
}

fn header<'a>(head: &httparse::Request<'_, 'a>, name: &str) -> Option<&'a [u8]> {
    let found = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    found.map(|header| header.value)
}

/// A browser says where a request comes from. Links may lead to pages that cost nothing.
fn is_from_another_site(head: &httparse::Request<'_, '_>) -> bool {
    let path = head.path.unwrap_or_default();
    let is_harmless_link = header(head, "sec-fetch-dest") == Some(b"document")
        && !path.contains('?')
        && !path.starts_with("/debug");
    match (header(head, "sec-fetch-site"), header(head, "origin")) {
        (Some(b"same-origin" | b"none"), _) | (None, None) => false,
        (Some(_), _) => !is_harmless_link,
        (None, Some(origin)) => origin.rsplit(|byte| *byte == b'/').next() != header(head, "host"),
    }
}

/// Returns the length of the console's `POST`, and `None` for a `GET`. Refuses other requests.
fn body_bytes(head: &httparse::Request<'_, '_>) -> Result<Option<usize>, Response> {
    // Another site can send this type only after a preflight request, which fails here.
    let is_json = header(head, "content-type") == Some(b"application/json");
    let length =
        header(head, "content-length").and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    match (head.method, length) {
        (Some("GET"), _) => Ok(None),
        (Some("POST"), Some(length)) if length > BODY_BYTES_MAX => {
            Err(Response::text(Status::ContentTooLarge, "a request has up to 1 MiB\n"))
        }
        (Some("POST"), Some(length)) if is_json && head.path == Some("/console") => {
            Ok(Some(length))
        }
        _ => Err(Response::text(Status::MethodNotAllowed, "only GET is served\n")),
    }
}

fn bearer(authorization: &[u8]) -> Option<Vec<u8>> {
    let (scheme, presented) = authorization.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| presented.to_owned())
}

/// Returns the name in a `Host` header; `None` for an address.
fn host_name(host: &str) -> Option<String> {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    (!is_address).then(|| name.to_owned())
}

fn metrics_format(accept: &str) -> MetricsFormat {
    let open_metrics = quality(accept, "application/openmetrics-text");
    if open_metrics > 0.0 && open_metrics >= quality(accept, "text/plain") {
        MetricsFormat::OpenMetrics
    } else {
        MetricsFormat::Text
    }
}

/// Returns the highest `q` that an `Accept` header gives a media type; 0 if it does not name it.
fn quality(accept: &str, media_type: &str) -> f32 {
    let of_range = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        if !parts.next()?.eq_ignore_ascii_case(media_type) {
            return None;
        }
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    accept.split(',').filter_map(of_range).fold(0.0, f32::max)
}
