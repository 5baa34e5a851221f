//! Lists objects and unfinished uploads, one page at a time.
//!
//! A listing that may be incomplete is an error: the caller would take it for the whole archive.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use rusty_s3::Method;

use super::client::{Client, Request};
use super::failure::{Failure, Kind};
use super::xml::Element;

/// Calls `visit` with the rest of each key that starts with `prefix`, and the object's size.
pub(super) fn objects(
    client: &Client,
    prefix: &str,
    visit: &mut dyn FnMut(&str, u64),
) -> Result<(), Failure> {
    let query =
        [("list-type", "2"), ("encoding-type", "url"), ("delimiter", "/"), ("prefix", prefix)];
    let listing = Listing {
        key: "",
        query: &query,
        root: "ListBucketResult",
        item: "Contents",
        markers: &[("NextContinuationToken", "continuation-token")],
    };
    let read = |object: Element, _| {
        Some((after_prefix(object.text("Key")?, prefix)?, object.text("Size")?.parse().ok()?))
    };
    listing.run(client, read, |(rest, bytes)| {
        visit(&rest, bytes);
        Ok(())
    })
}

/// Services differ in whether they escape a key, say so, and write a space as `+`.
fn after_prefix(key: &str, prefix: &str) -> Option<String> {
    let decode = |key: &str| percent_decode_str(key).decode_utf8_lossy().into_owned();
    let readings = [key.to_owned(), decode(key), decode(&key.replace('+', " "))];
    readings.iter().find_map(|key| key.strip_prefix(prefix)).map(String::from)
}

/// Aborts the uploads that started `age_min` ago, and whose key is `prefix` plus an `is_ours` rest.
pub(super) fn abort_uploads(
    client: &Client,
    prefix: &str,
    is_ours: fn(&str) -> bool,
    age_min: Duration,
) -> Result<(), Failure> {
    let listing = Listing {
        key: "",
        query: &[("uploads", ""), ("prefix", prefix)],
        root: "ListMultipartUploadsResult",
        item: "Upload",
        markers: &[("NextKeyMarker", "key-marker"), ("NextUploadIdMarker", "upload-id-marker")],
    };
    let read = |upload: Element, now| {
        let rest = after_prefix(upload.text("Key")?, prefix);
        Some((rest, upload.text("UploadId")?.to_owned(), age(upload.text("Initiated"), now)))
    };
    let result = listing.run(client, read, |(rest, id, age)| {
        let Some(rest) = rest.filter(|rest| is_ours(rest)) else { return Ok(()) };
        let (key, query) = (format!("{prefix}{rest}"), [("uploadId", id.as_str())]);
        let abort = || {
            let age = age.map_or_else(|| age_of_last_part(client, &key, &query), Ok)?;
            if age >= age_min {
                client.send(&Request::new(Method::Delete, &key, &query), Ok)?;
            }
            Ok(())
        };
        unless_absent(abort())
    });
    match result {
        // Such a service has no way to find them.
        Err(Failure { kind: Kind::NotImplemented, .. }) => Ok(()),
        result => unless_absent(result),
    }
}

fn unless_absent(result: Result<(), Failure>) -> Result<(), Failure> {
    match result {
        Err(Failure { kind: Kind::NoSuchUpload | Kind::NoSuchKey, .. }) => Ok(()),
        result => result,
    }
}

/// SeaweedFS does not report when an upload started. One without parts is new, or needs no space.
fn age_of_last_part(
    client: &Client,
    key: &str,
    query: &[(&str, &str)],
) -> Result<Duration, Failure> {
    let markers = &[("NextPartNumberMarker", "part-number-marker")];
    let listing = Listing { key, query, root: "ListPartsResult", item: "Part", markers };
    let mut last = Duration::ZERO;
    let read = |part: Element, now| age(part.text("LastModified"), now);
    listing.run(client, read, |age| {
        last = age;
        Ok(())
    })?;
    Ok(last)
}

fn age(time: Option<&str>, now: SystemTime) -> Option<Duration> {
    let time: Timestamp = time?.parse().ok()?;
    Some(now.duration_since(time.into()).unwrap_or_default())
}

/// One of S3's paged requests.
struct Listing<'a> {
    key: &'a str,
    query: &'a [(&'a str, &'a str)],
    root: &'a str,
    item: &'a str,
    /// The elements that say where the next page starts, with their parameters.
    markers: &'a [(&'a str, &'a str)],
}

impl Listing<'_> {
    /// `read` may see an item twice, if its request is repeated; `visit` sees it once.
    fn run<T>(
        &self,
        client: &Client,
        read: impl Fn(Element, SystemTime) -> Option<T>,
        mut visit: impl FnMut(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut markers: Vec<(&str, String)> = Vec::new();
        loop {
            let mut query = self.query.to_vec();
            query.extend(markers.iter().map(|(name, value)| (*name, value.as_str())));
            let request = Request::new(Method::Get, self.key, &query);
            let (items, next) = client.send_for_xml(&request, self.root, |page, now| {
                let items: Option<Vec<_>> =
                    page.children(self.item).map(|i| read(i, now)).collect();
                Some((items?, self.next_markers(page)))
            })?;
            items.into_iter().try_for_each(&mut visit)?;
            // A truncated page may be empty.
            match next {
                None => return Ok(()),
                Some(next) if next.is_empty() || next == markers => {
                    return Err(Failure::not_s3("is truncated, and names no next page"));
                }
                Some(next) => markers = next,
            }
        }
    }

    /// Returns `None` for the last page.
    fn next_markers(&self, page: Element) -> Option<Vec<(&str, String)>> {
        let markers = self.markers.iter();
        let markers =
            markers.filter_map(|(element, name)| Some((*name, page.text(element)?.into())));
        let markers: Vec<_> = markers.collect();
        let is_truncated = page.text("IsTruncated").map_or(!markers.is_empty(), |is| is != "false");
        is_truncated.then_some(markers)
    }
}
