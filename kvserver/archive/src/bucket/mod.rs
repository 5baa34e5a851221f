//! Where an archive is stored: named objects that appear whole, and never change.
//!
//! A bucket does not interpret its objects.

mod directory;
mod order;
mod s3;

use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use percent_encoding::{AsciiSet, CONTROLS};

use directory::Directory;
use s3::S3;

/// What a displayed URL escapes, so that it can be parsed again.
const ESCAPED_IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#');

/// Returns the bucket at `s3://bucket/prefix`, `file:///path` or `/path`. It sends no request and
/// creates nothing.
///
/// S3 takes the options `?endpoint=URL&region=NAME&style=path|host&timeout=10s`, for new objects
/// also `sse=AES256|aws:kms`, `kms-key=ID` and `storage-class=NAME`, and AWS's environment
/// variables. Its keys come from `credentials_file`, or else from the environment. A request to S3
/// lowers the process's [`log::max_level`] to DEBUG, because ureq traces secrets.
///
/// # Errors
/// [`BucketError::Credentials`] or [`BucketError::Address`]. Neither repeats the URL, which may
/// hold a secret by mistake.
pub fn open(url: &str, credentials_file: Option<&Path>) -> Result<Box<dyn Bucket>, BucketError> {
    match url.split_once(':') {
        _ if url.starts_with('/') => Ok(Box::new(Directory::new(url.as_ref()))),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") => {
            Ok(Box::new(Directory::parse(rest)?))
        }
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
            Ok(Box::new(S3::parse(rest, credentials_file)?))
        }
        Some(("http" | "https", _)) => Err(BucketError::address(
            "write the service's URL as the endpoint: s3://BUCKET/PREFIX?endpoint=https://HOST",
        )),
        _ => Err(BucketError::address("write s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH")),
    }
}

/// A store of objects below one prefix. It displays as its URL, without secrets.
///
/// A name is relative to the prefix, and has the form `folder/file`. Both parts consist of ASCII
/// letters, digits, `.` and `-`, and do not start with `.`. A listing omits other names.
///
/// An [`io::Error`] of a reader or an upload holds a [`BucketError`], where `downcast` finds it.
///
/// # Blocking
/// Every method waits for the disk or the network. It repeats a request that failed for a passing
/// reason, for a bounded time.
pub trait Bucket: fmt::Display + Send + Sync {
    /// Calls `visit` with the name and size in bytes of each object in `folder`, in ascending order
    /// of the names. A folder that does not exist is empty.
    ///
    /// # Errors
    /// [`BucketError`]; `visit` may have seen some of the objects.
    fn list(&self, folder: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), BucketError>;

    /// Starts to read an object.
    ///
    /// # Errors
    /// [`BucketError::Missing`] if there is no such object.
    fn open(&self, name: &str) -> Result<Box<dyn Read + '_>, BucketError>;

    /// Starts to write an object of at most about `bytes_hint` bytes.
    ///
    /// # Errors
    /// [`BucketError`], also if the bucket cannot hold an object of that size.
    fn create(&self, name: &str, bytes_hint: u64) -> Result<Box<dyn Upload + '_>, BucketError>;

    /// Ensures that a listed object survives a power loss, also if its upload has not returned.
    /// The default suits a bucket that lists only durable objects.
    ///
    /// # Errors
    /// [`BucketError`]; the object may then still vanish.
    fn sync(&self, _name: &str) -> Result<(), BucketError> {
        Ok(())
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// [`BucketError`].
    fn delete(&self, name: &str) -> Result<(), BucketError>;

    /// Frees the space of unfinished uploads to `folder` that are older than `age_min`.
    ///
    /// # Errors
    /// [`BucketError`].
    fn remove_abandoned(&self, folder: &str, age_min: Duration) -> Result<(), BucketError>;
}

/// An object that is being written. Dropping it discards the data.
pub trait Upload: Write {
    /// Makes the object visible and durable, in one step.
    ///
    /// # Errors
    /// [`BucketError`]; the object is then absent or whole.
    fn finish(self: Box<Self>) -> Result<(), BucketError>;
}

/// Why a bucket failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum BucketError {
    #[error("the archive's address is wrong: {reason}")]
    Address { reason: String },
    #[error("cannot use S3: {reason}")]
    Credentials { reason: String },
    #[error("{object} is missing")]
    Missing { object: String },
    /// The operator must act: the keys, the permissions or the address are wrong.
    #[error("cannot {action} {object}: {reason}")]
    Refused { action: &'static str, object: String, reason: String },
    /// The disk, the network or the service failed. A later attempt may succeed.
    #[error("cannot {action} {object}: {source}")]
    Unavailable { action: &'static str, object: String, source: io::Error },
    /// The object exists, but a lifecycle rule has moved it to where it cannot be read at once.
    #[error("cannot read {object}: {reason}")]
    Cold { object: String, reason: String },
}

impl BucketError {
    fn address(reason: impl Into<String>) -> Self {
        Self::Address { reason: reason.into() }
    }
}

impl From<BucketError> for io::Error {
    fn from(error: BucketError) -> Self {
        Self::other(error)
    }
}

fn is_name_part(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
}

fn check_folder(folder: &str) -> Result<(), BucketError> {
    is_name_part(folder).then_some(()).ok_or_else(|| invalid_name(folder))
}

/// Returns the name's folder.
fn check_name(name: &str) -> Result<&str, BucketError> {
    match name.split_once('/') {
        Some((folder, file)) if is_name_part(folder) && is_name_part(file) => Ok(folder),
        _ => Err(invalid_name(name)),
    }
}

fn invalid_name(name: &str) -> BucketError {
    BucketError::Refused { action: "use", object: name.into(), reason: "invalid name".into() }
}
