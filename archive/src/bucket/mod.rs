//! Where an archive is stored: named objects that appear whole, and never change.
//!
//! A bucket does not interpret its objects.

use std::fmt;
use std::io::{self, Read, Write};
use std::time::Duration;

/// A store of objects below one prefix. It displays as its URL, without secrets.
///
/// A name is relative to the prefix, and has the form `folder/file`. Both parts consist of ASCII
/// letters, digits, `.` and `-`.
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
    #[error("{object} is missing")]
    Missing { object: String },
    /// The operator must act: the keys, the permissions or the address are wrong.
    #[error("cannot {action} {object}: {reason}")]
    Refused { action: &'static str, object: String, reason: String },
    /// The disk, the network or the service failed. A later attempt may succeed.
    #[error("cannot {action} {object}: {source}")]
    Unavailable { action: &'static str, object: String, source: io::Error },
}
