//! The admin port's HTTP server side: one request and its response, each within a deadline.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::Value;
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
    pub wants_open_metrics: bool,
    /// The JSON of a `POST`, which only the console's own page can send from a browser.
    pub body: Option<Vec<u8>>,
}

pub(crate) struct Response {
    pub status: &'static str,
    pub content_type: &'static str,
    pub body: String,
}

impl Response {
    pub fn text(status: &'static str, body: impl Into<String>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    pub fn busy() -> Self {
        Self::text("503 Service Unavailable", "too many requests are in progress; try again\n")
    }

    pub fn json(value: &Value) -> Self {
        Self { status: "200 OK", content_type: "application/json", body: format!("{value:#}\n") }
    }

    pub fn write_to(&self, mut stream: &Stream) -> io::Result<()> {
        stream
            .write_all(head(self.status, self.content_type, self.body.len() as u64).as_bytes())?;
        stream.write_all(self.body.as_bytes())?;
        stream.end()
    }
}

pub(super) fn head(status: &str, content_type: &str, body_bytes: u64) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {body_bytes}\r\n\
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
            Ok(httparse::Status::Partial) => Err(Response::text(
                "431 Request Header Fields Too Large",
                "the request is too long\n",
            )),
            Err(error) => {
                Err(Response::text("400 Bad Request", format!("not an HTTP request: {error}\n")))
            }
        });
    }
}

fn interpret(
    request: &httparse::Request<'_, '_>,
    reserve: impl Fn(usize) -> bool,
) -> Result<Request, Response> {
    let header = |name| {
        Some(request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?.value)
    };
    let path = request.path.unwrap_or_default();
    // A browser says where a request comes from. Links may lead to pages that cost nothing.
    let is_link = header("sec-fetch-dest") == Some(b"document")
        && !path.contains('?')
        && !path.starts_with("/debug");
    let is_foreign = match (header("sec-fetch-site"), header("origin")) {
        (Some(b"same-origin" | b"none"), _) | (None, None) => false,
        (Some(_), _) => !is_link,
        (None, Some(origin)) => origin.rsplit(|byte| *byte == b'/').next() != header("host"),
    };
    if is_foreign {
        return Err(Response::text("403 Forbidden", "requests from other sites are refused\n"));
    }
    // Another site can send this type only after a preflight request, which fails here.
    let is_json = header("content-type") == Some(b"application/json");
    let length = header("content-length").and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let body = match (request.method, length) {
        (Some("GET"), _) => None,
        (Some("POST"), Some(length @ ..=BODY_BYTES_MAX)) if is_json && path == "/console" => {
            Some(reserve(length).then(|| vec![0; length]).ok_or_else(Response::busy)?)
        }
        (Some("POST"), Some(length)) if length > BODY_BYTES_MAX => {
            return Err(Response::text("413 Content Too Large", "a request has up to 1 MiB\n"));
        }
        _ => return Err(Response::text("405 Method Not Allowed", "only GET is served\n")),
    };
    let accept = String::from_utf8_lossy(header("accept").unwrap_or_default());
    let open_metrics = quality(&accept, "application/openmetrics-text");
    Ok(Request {
        path: path.to_owned(),
        body,
        bearer: header("authorization").and_then(bearer),
        host_name: header("host").and_then(|host| host_name(&String::from_utf8_lossy(host))),
        wants_open_metrics: open_metrics > 0.0 && open_metrics >= quality(&accept, "text/plain"),
    })
}

fn bearer(authorization: &[u8]) -> Option<Vec<u8>> {
    let (scheme, presented) = authorization.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| presented.to_owned())
}

fn host_name(host: &str) -> Option<String> {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_err().then(|| name.to_owned())
}

/// Returns the highest `q` that an `Accept` header gives a media type; 0 if it does not name it.
fn quality(accept: &str, media_type: &str) -> f32 {
    let of_range = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    accept.split(',').filter_map(of_range).fold(0.0, f32::max)
}
