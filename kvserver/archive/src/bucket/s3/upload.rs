//! Writes an object: a small one in one request, a large one in parts. It buffers one part.

use std::fmt::Write as _;
use std::io::{self, Write};

use rusty_s3::Method;

use super::client::{Client, Request, header};
use super::failure::{Failure, Kind};
use super::{listing, xml};
use crate::bucket::{BucketError, Upload};

const MIB: u64 = 1 << 20;
/// S3 demands 5 MiB.
const PART_BYTES_MIN: u64 = 8 * MIB;
/// Two uploads must fit into a process of 100 MiB.
const PART_BYTES_MAX: u64 = 32 * MIB;
/// S3's limit.
const PARTS_MAX: u64 = 10_000;
/// The response to a PUT also waits for the socket's buffer to drain.
const PUT_TIMEOUTS: u32 = 3;
/// Joining the parts can take minutes.
const COMPLETE_TIMEOUTS: u32 = 30;

pub(super) struct PartedUpload<'a> {
    client: &'a Client,
    key: String,
    /// The same for all parts but the last, as Cloudflare R2 demands.
    part_bytes: usize,
    part: Vec<u8>,
    /// S3's id of the upload; set from the first part until the upload is complete.
    id: Option<String>,
    etags: Vec<String>,
    bytes: u64,
    has_failed: bool,
}

impl<'a> PartedUpload<'a> {
    pub(super) fn new(client: &'a Client, key: String, bytes_hint: u64) -> Result<Self, Failure> {
        let part_bytes = part_bytes(bytes_hint)?;
        // Growing would copy the buffer, and hold up to twice the part meanwhile.
        let part = Vec::with_capacity(part_bytes.min(bytes_hint) as usize);
        let (part_bytes, etags) = (part_bytes as usize, Vec::new());
        Ok(Self { client, key, part_bytes, part, id: None, etags, bytes: 0, has_failed: false })
    }

    /// Runs a step, unless an earlier one failed: the object would lack its data.
    fn step(&mut self, step: fn(&mut Self) -> Result<(), Failure>) -> Result<(), BucketError> {
        let result = if self.has_failed {
            Err(Failure::passing("an earlier write failed"))
        } else {
            step(self)
        };
        self.has_failed = result.is_err();
        result
            .map_err(|failure| failure.into_error("write", self.client.address.describe(&self.key)))
    }

    /// Sends the buffer, and returns its `ETag`.
    fn put(&self, query: &[(&str, &str)]) -> Result<String, Failure> {
        let put = Request::new(Method::Put, &self.key, query);
        let put = Request { creates_object: query.is_empty(), ..put };
        self.client.send(&Request { body: &self.part, timeouts: PUT_TIMEOUTS, ..put }, |response| {
            header(&response, "etag")
                .map(String::from)
                .ok_or_else(|| Failure::not_s3("has no ETag"))
        })
    }

    fn send_part(&mut self) -> Result<(), Failure> {
        if self.etags.len() as u64 == PARTS_MAX {
            return Err(too_large(self.bytes, self.part_bytes as u64));
        }
        let id = match &self.id {
            Some(id) => id.clone(),
            None => self.id.insert(self.initiate()?).clone(),
        };
        let number = (self.etags.len() + 1).to_string();
        self.etags.push(self.put(&[("partNumber", &number), ("uploadId", &id)])?);
        self.part.clear();
        Ok(())
    }

    fn initiate(&self) -> Result<String, Failure> {
        let request = Request::new(Method::Post, &self.key, &[("uploads", "")]);
        let request = Request { creates_object: true, ..request };
        self.client.send_for_xml(&request, "InitiateMultipartUploadResult", |result, _| {
            result.text("UploadId").map(String::from)
        })
    }

    fn complete(&mut self) -> Result<(), Failure> {
        let Some(id) = self.id.clone() else { return self.unless_stored(self.put(&[]).map(drop)) };
        self.send_part()?;
        let mut parts = String::new();
        for (etag, number) in self.etags.iter().map(|etag| xml::escape(etag)).zip(1..) {
            let _ =
                write!(parts, "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let query = [("uploadId", id.as_str())];
        let post = Request::new(Method::Post, &self.key, &query);
        let request = Request { body: body.as_bytes(), timeouts: COMPLETE_TIMEOUTS, ..post };
        let root = "CompleteMultipartUploadResult";
        self.unless_stored(self.client.send_for_xml(&request, root, |_, _| Some(())))?;
        self.id = None;
        Ok(())
    }

    /// An earlier attempt may have succeeded, and lost its response. The upload is then unknown, or
    /// a locked bucket refuses to replace the object.
    fn unless_stored(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        result.or_else(|failure| match failure.kind {
            Kind::NoSuchUpload if self.is_stored()? => Ok(()),
            Kind::Refused if self.is_stored().unwrap_or(false) => Ok(()),
            _ => Err(failure),
        })
    }

    fn is_stored(&self) -> Result<bool, Failure> {
        let mut is_stored = false;
        listing::objects(self.client, &self.key, &mut |rest, bytes| {
            is_stored |= rest.is_empty() && bytes == self.bytes;
        })?;
        Ok(is_stored)
    }
}

impl Write for PartedUpload<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // A full part waits for more data, so that the last part is never empty.
        if self.part.len() == self.part_bytes && !data.is_empty() {
            self.step(Self::send_part)?;
        }
        let bytes = data.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&data[..bytes]);
        self.bytes += bytes as u64;
        Ok(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PartedUpload<'_> {
    fn finish(mut self: Box<Self>) -> Result<(), BucketError> {
        self.step(Self::complete)
    }
}

impl Drop for PartedUpload<'_> {
    /// Tries once, because the service may be down. `remove_abandoned` frees the rest.
    fn drop(&mut self) {
        let Some(id) = &self.id else { return };
        let query = [("uploadId", id.as_str())];
        let abort = Request::new(Method::Delete, &self.key, &query);
        if let Err(Failure { reason, .. }) = self.client.send_once(&abort, Ok) {
            let object = self.client.address.describe(&self.key);
            log::info!("cannot abort the upload of {object}: {reason}");
        }
    }
}

/// Leaves room for an object that is a quarter larger than its hint.
fn part_bytes(bytes_hint: u64) -> Result<u64, Failure> {
    match bytes_hint.div_ceil(PARTS_MAX) {
        needed if needed > PART_BYTES_MAX => Err(too_large(bytes_hint, PART_BYTES_MAX)),
        needed => Ok((needed + needed / 4).clamp(PART_BYTES_MIN, PART_BYTES_MAX)),
    }
}

fn too_large(bytes: u64, part_bytes: u64) -> Failure {
    let (gib, part_mib) = (bytes.div_ceil(1 << 30), part_bytes / MIB);
    Failure::refused(format!(
        "{gib} GiB exceed S3's {PARTS_MAX} parts, of {part_mib} MiB each; file:// has no limit"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_the_limits_of_s3_and_of_memory() {
        for bytes in [0, 1, 5 * MIB, 78 << 30, 100 << 30, 300 << 30, PARTS_MAX * 32 * MIB] {
            let part = part_bytes(bytes).ok().unwrap();
            assert!((5 * MIB..=32 * MIB).contains(&part) && bytes.div_ceil(part) <= 10_000);
        }
        assert!(part_bytes(PARTS_MAX * 32 * MIB + 1).is_err() && part_bytes(u64::MAX).is_err());
    }
}
