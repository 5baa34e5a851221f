//! An HTTP server that plays a list of responses, one per connection, and records the requests.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use squall_archive::bucket::{self, Bucket};
use tempfile::NamedTempFile;

#[derive(Clone)]
pub struct Response {
    head: String,
    body: String,
    /// How many bytes are withheld at the end.
    missing: usize,
    /// Keeps the connection open afterwards.
    stalls: bool,
}

pub fn status(status: u16, body: &str) -> Response {
    let head =
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    Response { head, body: body.into(), missing: 0, stalls: false }
}

pub fn ok(body: &str) -> Response {
    status(200, body).header("etag", "\"e\"")
}

pub fn error(number: u16, code: &str, message: &str) -> Response {
    let error = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    status(number, &format!(" \n<?xml version=\"1.0\"?>{error}"))
}

/// Closes the connection without a response.
pub fn hang_up() -> Response {
    ok("").without_last(usize::MAX)
}

impl Response {
    pub fn header(self, name: &str, value: &str) -> Self {
        Self { head: format!("{}{name}: {value}\r\n", self.head), ..self }
    }

    pub fn without_last(self, missing: usize) -> Self {
        Self { missing, ..self }
    }

    pub fn then_stall(self) -> Self {
        Self { stalls: true, ..self }
    }

    /// Returns the connection if it must stay open.
    fn play(&self, mut stream: TcpStream, seen: &Sender<String>) -> io::Result<Option<TcpStream>> {
        let (mut input, mut request) = (BufReader::new(&stream), String::new());
        while input.read_line(&mut request)? > 2 {}
        if request.contains("expect: 100-continue") {
            (&stream).write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        input.read_exact(&mut body)?;
        let _ = seen.send(request + &String::from_utf8_lossy(&body[..body.len().min(1000)]));
        let text = format!("{}\r\n{}", self.head, self.body);
        stream.write_all(&text.as_bytes()[..text.len().saturating_sub(self.missing)])?;
        Ok(self.stalls.then_some(stream))
    }
}

pub struct Mock {
    port: u16,
    requests: Receiver<String>,
    credentials: NamedTempFile,
}

impl Mock {
    /// Answers 503 after the last response.
    pub fn new(responses: impl IntoIterator<Item = Response>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, (seen, requests)) = (listener.local_addr().unwrap().port(), mpsc::channel());
        let mut responses = Vec::from_iter(responses).into_iter();
        thread::spawn(move || {
            let mut stalled = Vec::new();
            for stream in listener.incoming().flatten() {
                let response = responses.next().unwrap_or_else(|| error(503, "SlowDown", ""));
                stalled.push(response.play(stream, &seen));
            }
        });
        let mock = Self { port, requests, credentials: NamedTempFile::new().unwrap() };
        mock.write_credentials("aws_access_key_id=FIRST\naws_secret_access_key=SECRET");
        mock
    }

    pub fn write_credentials(&self, text: &str) {
        fs::write(&self.credentials, text).unwrap();
    }

    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Opens a prefix of the bucket `b`.
    pub fn open(&self, prefix: &str, timeout: &str) -> Box<dyn Bucket> {
        let url =
            format!("s3://b/{prefix}?endpoint={}&region=r1&timeout={timeout}", self.endpoint());
        bucket::open(&url, Some(self.credentials.path())).unwrap()
    }

    pub fn bucket(&self) -> Box<dyn Bucket> {
        self.open("p", "10s")
    }

    /// Returns the requests since the last call, with the start of their bodies.
    pub fn requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}
