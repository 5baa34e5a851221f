//! Reads an object, and resumes with a `Range` after a broken connection.

use std::io::{self, Read};

use rusty_s3::Method;
use ureq::BodyReader;

use super::client::{Client, Request, Response, header};
use super::failure::Failure;

pub(super) struct Download<'a> {
    client: &'a Client,
    key: String,
    /// The ETag of the first response. Bytes of a replaced object must not follow those of the
    /// original.
    etag: Option<String>,
    /// The bytes that the caller has received.
    offset: u64,
    /// Unknown if the response is chunked.
    size: Option<u64>,
    /// `None` after a failure.
    body: Option<BodyReader<'static>>,
}

impl<'a> Download<'a> {
    pub(super) fn start(client: &'a Client, key: String) -> Result<Self, Failure> {
        let response = client.send(&Request::new(Method::Get, &key, &[]), Ok)?;
        let etag = header(&response, "etag").map(String::from);
        let size = response.body().content_length();
        let body = Some(response.into_body().into_reader());
        Ok(Self { client, key, etag, offset: 0, size, body })
    }

    fn read_once(&mut self, buffer: &mut [u8]) -> Result<usize, Failure> {
        if buffer.is_empty() || self.size == Some(self.offset) {
            return Ok(0);
        }
        let mut body = match self.body.take() {
            Some(body) => body,
            None => {
                let get = Request::new(Method::Get, &self.key, &[]);
                let request = Request { offset: self.offset, ..get };
                self.client.send_once(&request, |response| self.resume(response))?
            }
        };
        let bytes = body.read(buffer).map_err(ureq::Error::from)?;
        if bytes == 0 && self.size.is_some() {
            return Err(Failure::passing("the response ended early"));
        }
        self.offset += bytes as u64;
        // Only a body that was read to its end frees the connection for the next request.
        if self.size == Some(self.offset) {
            let _ = body.read(&mut [0]);
        }
        self.body = Some(body);
        Ok(bytes)
    }

    fn resume(&self, response: Response) -> Result<BodyReader<'static>, Failure> {
        if header(&response, "etag") != self.etag.as_deref() {
            return Err(Failure::refused("it was replaced during the download"));
        }
        // A server may ignore the range.
        let start = header(&response, "content-range")
            .map_or(Some(0), |range| range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok());
        let known = start.and_then(|start| self.offset.checked_sub(start));
        let known = known.ok_or_else(|| Failure::not_s3("has a wrong range"))?;
        let mut body = response.into_body().into_reader();
        let skipped = io::copy(&mut (&mut body).take(known), &mut io::sink());
        if skipped.map_err(ureq::Error::from)? < known {
            return Err(Failure::passing("the response ended early"));
        }
        Ok(body)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut backoff = self.client.backoff();
        loop {
            match self.read_once(buffer) {
                Ok(bytes) => return Ok(bytes),
                Err(failure) => backoff.wait(failure).map_err(|failure| {
                    failure.into_error("read", self.client.address.describe(&self.key))
                })?,
            }
        }
    }
}
