//! What only `file://` has: paths, permissions and a full disk.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::{fs, thread};

use squall_archive::bucket::{self, BucketError};
use tempfile::tempdir;

use crate::environment::{is_child, run_child};
use crate::{assert_refused, list, put};

#[test]
fn forms_of_an_address_name_one_directory() {
    for url in ["file:///a%20b/%25", "FILE://localhost/a b//%25/", "file:/a b/%", "/a b/%"] {
        assert_eq!(bucket::open(url, None).unwrap().to_string(), "file:///a%20b/%25");
    }
}

#[test]
fn wrong_address_gets_advice() {
    for (url, advice) in [
        ("file://backups/squall", "three slashes"),
        ("file://~/squall", "three slashes"),
        ("file:backups", "three slashes"),
        ("file:///backups?region=x", "no options"),
        ("backups/squall", "file:///ABSOLUTE/PATH"),
        ("", "s3://BUCKET"),
        ("gs://bucket", "s3://BUCKET"),
        ("https://id:SECRET@host/bucket", "?endpoint="),
    ] {
        let Err(error @ BucketError::Address { .. }) = bucket::open(url, None) else {
            panic!("{url}")
        };
        assert!(
            error.to_string().contains(advice) && !error.to_string().contains("SECRET"),
            "{error}"
        );
    }
}

#[test]
fn only_a_write_creates_files_and_only_for_the_owner() {
    let root = tempdir().unwrap();
    let bucket = bucket::open(root.path().join("a/b").to_str().unwrap(), None).unwrap();
    assert!(list(&*bucket, "log").unwrap().is_empty());
    assert!(!root.path().join("a").exists());

    put(&*bucket, "log/1", b"x").unwrap();
    bucket.create("log/2", 0).unwrap().write_all(b"dropped").unwrap();
    assert_eq!(root.path().join("a/b/log").read_dir().unwrap().count(), 1);
    for path in ["a", "a/b", "a/b/log", "a/b/log/1"] {
        assert_eq!(root.path().join(path).metadata().unwrap().permissions().mode() & 0o77, 0);
    }
}

#[test]
fn listing_during_writes_has_no_gap() {
    let root = tempdir().unwrap();
    let bucket = bucket::open(root.path().to_str().unwrap(), None).unwrap();
    let name = |number: usize| format!("log/{number:050}");
    fs::create_dir(root.path().join("log")).unwrap();
    thread::scope(|scope| {
        let write = |number| fs::write(root.path().join(name(number)), "").unwrap();
        let writer = scope.spawn(move || (0..5000).for_each(write));
        while !writer.is_finished() {
            for (number, object) in list(&*bucket, "log").unwrap().into_iter().enumerate() {
                assert_eq!(object, name(number) + " 0");
            }
        }
    });
}

#[test]
fn file_in_place_of_the_directory_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let bucket = bucket::open(file.path().to_str().unwrap(), None).unwrap();
    assert_refused(list(&*bucket, "log"), "Not a directory");
    assert_refused(put(&*bucket, "log/1", b""), "Not a directory");
}

#[test]
fn failed_write_leaves_no_object_and_no_file() {
    // Like a full disk, a limit on the size fails a write halfway. It needs no privilege.
    if !is_child() {
        run_child("trap '' XFSZ; ulimit -f 64");
        return;
    }
    let root = tempdir().unwrap();
    let bucket = bucket::open(root.path().to_str().unwrap(), None).unwrap();
    let mut upload = bucket.create("log/1", 0).unwrap();
    upload.write_all(&vec![0; 1 << 20]).unwrap_err().downcast::<BucketError>().unwrap();
    assert_eq!(fs::read_dir(root.path().join("log")).unwrap().count(), 0);
    assert!(upload.finish().is_err());
    put(&*bucket, "log/2", b"x").unwrap();
    assert_eq!(list(&*bucket, "log").unwrap(), ["log/2 1"]);
}
