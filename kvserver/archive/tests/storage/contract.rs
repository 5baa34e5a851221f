//! What every bucket promises, checked against a directory and two S3 servers.

use std::io::Write;
use std::time::Duration;
use std::{fs, thread};

use squall_archive::bucket::{self, Bucket, BucketError};
use squall_test_support::s3::{BUCKET, KEY_ID, SECRET, Server};
use tempfile::tempdir;

use crate::{PART_BYTES, assert_refused, get, list, noise, put};

const ODD_PREFIX: &str = "a b/é+%25&=@'(~*)<%3F%23>;,:$!";

fn check_contract(open: impl Fn(&str) -> Box<dyn Bucket>) {
    objects_come_back(&*open("plain"));
    objects_come_back(&*open(ODD_PREFIX));
    large_object_appears_whole(&*open("large"));
    only_old_uploads_are_removed(&*open("abandoned"));

    let (outer, inner, longer) = (open("p"), open("p/log"), open("p2"));
    for (bucket, name) in
        [(&outer, "log/1"), (&outer, "log2/2"), (&inner, "log/3"), (&longer, "log/4")]
    {
        put(&**bucket, name, b"").unwrap();
    }
    assert_eq!(list(&*outer, "log").unwrap(), ["log/1 0"], "other folders and archives are apart");
    for name in ["../x", "log/../../x", "log/", "x", "log/.x", "log/a?b"] {
        assert_refused(put(&*outer, name, b""), "invalid name");
    }
}

fn objects_come_back(bucket: &dyn Bucket) {
    assert!(list(bucket, "log").unwrap().is_empty());
    assert!(matches!(get(bucket, "log/b"), Err(BucketError::Missing { .. })));
    bucket.delete("log/b").unwrap();
    bucket.remove_abandoned("log", Duration::ZERO).unwrap();

    let objects = [("log/b", 100_000), ("log/a.1", 1), ("log/a-2", 0), ("log/B", 300_000)];
    for (name, bytes) in objects {
        put(bucket, name, &noise(bytes)).unwrap();
        assert!(get(bucket, name).unwrap() == noise(bytes));
    }
    let sorted = ["log/B 300000", "log/a-2 0", "log/a.1 1", "log/b 100000"];
    assert_eq!(list(bucket, "log").unwrap(), sorted);

    // An attempt that seemed to fail may be repeated.
    put(bucket, "log/a.1", b"2").unwrap();
    assert_eq!(get(bucket, "log/a.1").unwrap(), b"2");
    bucket.delete("log/b").unwrap();
    assert_eq!(list(bucket, "log").unwrap(), sorted[..3]);
    assert!(matches!(get(bucket, "log/b"), Err(BucketError::Missing { .. })));
}

fn large_object_appears_whole(bucket: &dyn Bucket) {
    let data = noise(2 * PART_BYTES + 1);
    let mut upload = bucket.create("snapshots/1", 0).unwrap();
    upload.write_all(&data).unwrap();
    assert!(list(bucket, "snapshots").unwrap().is_empty());
    assert!(matches!(get(bucket, "snapshots/1"), Err(BucketError::Missing { .. })));
    upload.finish().unwrap();
    assert!(get(bucket, "snapshots/1").unwrap() == data);

    bucket.create("snapshots/2", 0).unwrap().write_all(&data[..=PART_BYTES]).unwrap();
    assert_eq!(list(bucket, "snapshots").unwrap(), [format!("snapshots/1 {}", data.len())]);
}

fn only_old_uploads_are_removed(bucket: &dyn Bucket) {
    let start = |name| {
        let mut upload = bucket.create(name, 0).unwrap();
        upload.write_all(&vec![0; PART_BYTES + 1]).unwrap();
        upload
    };
    let (young, old) = (start("log/1"), start("snapshots/1"));
    bucket.remove_abandoned("log", Duration::from_secs(3600)).unwrap();
    bucket.remove_abandoned("snapshots", Duration::ZERO).unwrap();
    young.finish().unwrap();
    assert!(old.finish().is_err());
    assert!(list(bucket, "snapshots").unwrap().is_empty());
}

fn check_s3(server: &Server) {
    let file = server.credentials_file();
    let open = |url: &str| bucket::open(url, Some(&file)).unwrap();
    check_contract(|prefix| open(&server.url(prefix)));
    objects_come_back(&*open(&server.url("")));

    let absent = open(&server.url("p").replace(BUCKET, "absent"));
    assert_refused(list(&*absent, "log"), "NoSuchBucket");
    assert_refused(get(&*absent, "log/1"), "NoSuchBucket");

    let bucket = open(&server.url("p"));
    let keys = fs::read_to_string(&file).unwrap();
    fs::write(&file, keys.replace(SECRET, "wrong")).unwrap();
    assert_refused(list(&*bucket, "log"), "check the secret key");
    assert_refused(put(&*bucket, "log/5", &vec![0; PART_BYTES]), "check the secret key");
    fs::write(&file, keys.replace(KEY_ID, "AKIAWRONG")).unwrap();
    assert_refused(get(&*bucket, "log/1"), "check the access key");
    fs::write(&file, keys).unwrap();
    get(&*bucket, "log/1").unwrap();
}

fn check_pages(server: &Server) {
    let bucket = bucket::open(&server.url(ODD_PREFIX), Some(&server.credentials_file())).unwrap();
    let names: Vec<_> = (0..1010).map(|number| format!("many/{number:04}")).collect();
    thread::scope(|scope| {
        for names in names.chunks(300) {
            scope.spawn(|| names.iter().for_each(|name| put(&*bucket, name, b"").unwrap()));
        }
    });
    let expected: Vec<_> = names.iter().map(|name| format!("{name} 0")).collect();
    assert_eq!(list(&*bucket, "many").unwrap(), expected);
}

#[test]
fn directory_keeps_the_contract() {
    let root = tempdir().unwrap();
    let url = |prefix: &str| format!("file://{}/{prefix}", root.path().display());
    check_contract(|prefix| bucket::open(&url(prefix), None).unwrap());
}

#[test]
#[ignore = "long: `make test-long`"]
fn seaweedfs_keeps_the_contract() {
    let folder = tempdir().unwrap();
    let Some(server) = Server::seaweedfs(folder.path()) else { return };
    check_s3(&server);
    check_pages(&server);
}

#[test]
#[ignore = "long: `make test-long`"]
fn rclone_keeps_the_contract() {
    let folder = tempdir().unwrap();
    let Some(server) = Server::rclone(folder.path(), &[]) else { return };
    check_s3(&server);
    check_pages(&server);
}
