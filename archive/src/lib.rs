//! Continuous backups of a Squall cluster: snapshots and the log, in S3 or in a directory.

#![forbid(unsafe_code)]

pub mod bucket;
pub mod envelope;
mod text;
