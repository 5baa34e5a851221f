//! Tests of the buckets, and of the envelope around their objects.

mod contract;
mod directory;
mod envelope;
mod environment;
mod faults;
mod mock;

use std::io::{self, Read, Write};

use squall_archive::bucket::{Bucket, BucketError};

/// The part size of an object with a small hint.
const PART_BYTES: usize = 8 << 20;

fn put(bucket: &dyn Bucket, name: &str, data: &[u8]) -> Result<(), BucketError> {
    let mut upload = bucket.create(name, data.len() as u64)?;
    upload.write_all(data).map_err(bucket_error)?;
    upload.finish()
}

fn get(bucket: &dyn Bucket, name: &str) -> Result<Vec<u8>, BucketError> {
    let mut data = Vec::new();
    bucket.open(name)?.read_to_end(&mut data).map_err(bucket_error)?;
    Ok(data)
}

/// Returns `NAME SIZE` for each object.
fn list(bucket: &dyn Bucket, folder: &str) -> Result<Vec<String>, BucketError> {
    let mut objects = Vec::new();
    bucket.list(folder, &mut |name, bytes| objects.push(format!("{name} {bytes}")))?;
    Ok(objects)
}

fn bucket_error(error: io::Error) -> BucketError {
    error.downcast().unwrap()
}

#[track_caller]
fn assert_refused<T>(result: Result<T, BucketError>, text: &str) {
    match result.map(drop) {
        Err(error @ BucketError::Refused { .. }) if error.to_string().contains(text) => {}
        other => panic!("expected a refusal with `{text}`: {other:?}"),
    }
}

#[track_caller]
fn assert_unavailable<T>(result: Result<T, BucketError>, text: &str) {
    match result.map(drop) {
        Err(error @ BucketError::Unavailable { .. }) if error.to_string().contains(text) => {}
        other => panic!("expected an outage with `{text}`: {other:?}"),
    }
}

/// Bytes that do not compress.
fn noise(bytes: usize) -> Vec<u8> {
    let mut state = bytes as u64 | 1;
    let mut data = Vec::with_capacity(bytes + 8);
    while data.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        data.extend_from_slice(&state.to_le_bytes());
    }
    data.truncate(bytes);
    data
}
