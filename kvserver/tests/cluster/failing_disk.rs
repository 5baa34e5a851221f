//! Disks that return errors, and files that rot while their node runs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::history::Clients;
use crate::harness::{Cluster, Reply, eventually};

fn newest(cluster: &Cluster, id: u64, folder: &str, extension: &str) -> PathBuf {
    let files =
        fs::read_dir(cluster.node_dir(id).join(folder)).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|found| found == extension)).max().unwrap()
}

fn flip(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.sync_all().unwrap();
}

fn can_trace() -> bool {
    Command::new("strace").args(["-D", "true"]).output().is_ok_and(|output| output.status.success())
}

/// Starts a node whose `calls` on `file` fail with EIO from the `first` on.
fn start_failing(cluster: &mut Cluster, id: u64, file: &Path, calls: &str, first: u32) {
    let (trace, inject) =
        (format!("--trace=mmap,{calls}"), format!("--inject={calls}:error=EIO:when={first}+"));
    let failing = ["strace", "-Dfqq", "-o/dev/null", "-P", file.to_str().unwrap(), &trace, &inject];
    // strace cannot fail the reads in an io_uring, so the node must not get one.
    let without_ring = ["-P", "anon_inode:[io_uring]", "--inject=mmap:error=ENOMEM"];
    cluster.start_node_under(id, &[&failing[..], &without_ring].concat());
}

#[test]
#[ignore = "long: `make test-long`"]
fn history_is_linearizable_while_writes_and_reads_of_a_disk_fail() {
    if !can_trace() {
        return squall_test_support::skip!("strace is missing, or may not trace");
    }
    for reads in ["read_mode=quorum", "read_mode=lease"] {
        let mut cluster = Cluster::start(&[reads]);
        let clients = Clients::of(&cluster, None);
        let id = cluster.wait_for_leader();
        cluster.kill_node(id);
        let note = newest(&cluster, id, "wal", "synced");
        start_failing(&mut cluster, id, &note, "pwrite64,pwritev,pwritev2", 30);
        assert_eq!(cluster.wait_for_node(id).code(), Some(1), "a restart may help");
        clients.wait_for_operations(50);

        let segment = newest(&cluster, id, "wal", "wal");
        start_failing(&mut cluster, id, &segment, "pread64,preadv,preadv2", 1);
        cluster.make_leader(id);
        assert!(segment.with_extension("damaged").exists());
        clients.wait_for_operations(100);
        clients.check();
    }
}

#[test]
fn supervisor_keeps_the_majority_when_one_node_cannot_run() {
    let mut cluster = Cluster::start_supervised(&[]);
    cluster.wait_for_all_features();
    flip(&newest(&cluster, 2, "wal", "wal"), 100);
    cluster.kill_node(2);
    eventually("the node is given up", || {
        cluster.log("cluster").contains("node 2 cannot run").then_some(())
    });
    assert_eq!(cluster.redis(1).call(&["SET", "key", "value"]), Reply::ok());
}

#[test]
fn leader_replaces_a_rotten_snapshot_before_it_sends_it() {
    let mut cluster = Cluster::start(&["snapshot_log_bytes=1048576"]);
    cluster.kill_node(3);
    for key in 0..40 {
        assert_eq!(
            cluster.redis(1).call(&["SET", &key.to_string(), &"x".repeat(100_000)]),
            Reply::ok()
        );
    }
    cluster.kvctl(&["compact"]);
    (1..=2).for_each(|id| flip(&newest(&cluster, id, "snapshots", "snap"), 500_000));
    cluster.start_node(3);
    cluster.wait_until_replicas_agree();
}

#[test]
fn scrub_replaces_rotten_files_of_a_running_node() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["scrub_interval_ms=100"]);
    cluster.start_all();
    assert_eq!(cluster.redis(1).call(&["SET", "key", "value"]), Reply::ok());
    eventually("the files are scrubbed", || {
        cluster.number(1, "scrubs").filter(|passes| *passes > 2)
    });
    assert_eq!(cluster.number(1, "damaged_files"), Some(0));

    let segment = newest(&cluster, 1, "wal", "wal");
    flip(&segment, 4096 + 40);
    eventually("the segment is replaced", || (!segment.exists()).then_some(()));
    let snapshot = newest(&cluster, 1, "snapshots", "snap");
    let intact = fs::read(&snapshot).unwrap();
    flip(&snapshot, 100);
    eventually("the snapshot is replaced", || (fs::read(&snapshot).ok()? == intact).then_some(()));
    assert!(cluster.kvctl_ok(&["status"]).contains("damaged files"));
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(cluster.redis(1).call(&["GET", "key"]), Reply::bulk("value"));
}

#[test]
fn cluster_does_not_start_unless_the_name_of_its_data_directory_is_synced() {
    if !can_trace() {
        return squall_test_support::skip!("strace is missing, or may not trace");
    }
    let cluster = Cluster::prepare(&[]);
    let data = cluster.data_dir();
    let output = Command::new("timeout")
        .args(["60", "strace", "-Dqq", "-o/dev/null", "--inject=fsync:error=EIO", "-P"])
        .args([data.parent().unwrap(), &cluster.program])
        .args(cluster.kvserver(&[]).get_args())
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains(&format!("cannot create {}", data.display())), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn node_writes_without_io_uring_if_only_its_submissions_are_denied() {
    if !can_trace() {
        return squall_test_support::skip!("strace is missing, or may not trace");
    }
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    let deny = ["--trace=io_uring_enter", "--inject=io_uring_enter:error=EPERM"];
    cluster.start_node_under(1, &[&["strace", "-Dfqq", "-o/dev/null"][..], &deny].concat());
    assert_eq!(cluster.redis(1).run("SET k v"), "OK");
}
