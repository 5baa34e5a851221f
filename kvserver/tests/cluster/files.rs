//! The files that nodes and `kvctl` write: their modes, and jobs that overlap or are stopped.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::harness::{Cluster, KVCTL, eventually, files_below};

const ID: &str = "cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
const WITHOUT_UMASK: [&str; 4] = ["sh", "-c", "umask 0 && exec \"$@\"", "-"];

/// A `kvctl` process that ends with the test.
struct Job(Child);

impl Job {
    fn start(cluster: &Cluster, arguments: &[&str], file: &Path) -> Job {
        let mut command = Command::new(WITHOUT_UMASK[0]);
        command.args(&WITHOUT_UMASK[1..]).args([KVCTL, "--timeout", "50", "-f"]);
        command.arg(cluster.config_file()).args(arguments).arg(file).stdout(Stdio::null());
        Job(command.spawn().unwrap())
    }

    /// Starts a job that waits for a stopped or frozen node, with its temporary file open.
    fn stalled(cluster: &Cluster, arguments: &[&str], file: &Path) -> Job {
        let folder = file.parent().unwrap();
        let before = names(folder);
        let job = Job::start(cluster, arguments, file);
        eventually("the job has begun", || {
            let mut new = names(folder).into_iter().filter(|name| !before.contains(name));
            new.find(|name| names(&folder.join(name)).iter().any(|name| name.ends_with(".part")))
        });
        job
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id() as i32), signal).unwrap();
    }

    fn exit_code(mut self) -> Option<i32> {
        eventually("the job ends", || self.0.try_wait().unwrap()).code()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

fn backup_folder(cluster: &Cluster) -> PathBuf {
    let folder = cluster.data_dir().with_file_name("backups");
    fs::create_dir(&folder).unwrap();
    folder
}

fn assert_private(path: &Path) {
    let mode = fs::metadata(path).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
    names(path).iter().for_each(|name| assert_private(&path.join(name)));
}

#[test]
fn data_backups_and_exports_are_private_and_open_directories_still_work() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[ID]);
    cluster.start_node_under(1, &WITHOUT_UMASK);
    cluster.kvctl_ok(&["put", "key", "secret"]);
    let folder = backup_folder(&cluster);
    let [backup, export, restored] = ["backup", "export", "restored"].map(|name| folder.join(name));
    assert_eq!(Job::start(&cluster, &["snapshot", "save"], &backup).exit_code(), Some(0));
    assert_eq!(Job::start(&cluster, &["export"], &export).exit_code(), Some(0));
    cluster.stop_node(1);
    cluster.write_config_of(1, &[NEW_ID]);
    let restore = ["snapshot", "restore", backup.to_str().unwrap(), "--data-dir"];
    assert_eq!(Job::start(&cluster, &restore, &restored).exit_code(), Some(0));
    for path in [&cluster.data_dir(), &backup, &export, &restored] {
        assert_private(path);
    }

    let chmod = Command::new("chmod").args(["-R", "go+rX"]).arg(cluster.data_dir()).status();
    assert!(chmod.unwrap().success());
    cluster.write_config_of(1, &[ID]);
    cluster.start_node(1);
    assert_eq!(cluster.kvctl_ok(&["get", "key"]).trim(), "secret");
}

#[test]
fn overlapping_backups_all_succeed_and_the_newest_state_stays() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[ID]);
    let folder = backup_folder(&cluster);
    let (file, newer) = (folder.join("nightly"), folder.join("newer"));
    cluster.start_node(1);
    for key in ["a", "b", "c", "d", "e"] {
        cluster.kvctl_ok(&["put", key, "value"]);
    }
    cluster.kvctl_ok(&["snapshot", "save", newer.to_str().unwrap()]);
    // The next jobs get an older state, as if they had begun earlier.
    cluster.stop_node(1);
    fs::remove_dir_all(cluster.node_dir(1)).unwrap();
    let keys = |cluster: &Cluster| {
        let status = cluster.kvctl_ok(&["snapshot", "status", "--json", file.to_str().unwrap()]);
        serde_json::from_str::<Value>(&status).unwrap()["keys"].clone()
    };

    let slow = [(); 2].map(|()| Job::stalled(&cluster, &["snapshot", "save"], &file));
    fs::rename(&newer, &file).unwrap();
    cluster.start_node(1);
    assert_eq!(slow.map(Job::exit_code), [Some(0); 2]);
    assert_eq!(keys(&cluster), 5);
    assert_eq!(names(&folder), ["nightly"]);

    cluster.kvctl_ok(&["snapshot", "save", file.to_str().unwrap()]);
    assert_eq!(keys(&cluster), 0, "a job without overlap replaces any file");
}

#[test]
fn stopped_job_keeps_the_earlier_file_and_leaves_no_other() {
    // No node runs, so each job waits for a leader.
    let cluster = Cluster::prepare(&[ID]);
    let folder = backup_folder(&cluster);
    let file = folder.join("nightly");
    fs::write(&file, "earlier").unwrap();
    let before = files_below(&folder);
    for arguments in [&["snapshot", "save"][..], &["export"]] {
        for signal in [Signal::SIGTERM, Signal::SIGINT] {
            let killed = Job::stalled(&cluster, arguments, &folder.join("other"));
            killed.signal(Signal::SIGKILL);
            assert_eq!(killed.exit_code(), None);

            let job = Job::stalled(&cluster, arguments, &file);
            job.signal(signal);
            assert_eq!(job.exit_code(), Some(2));
            assert_eq!(names(&folder), ["nightly"], "{arguments:?} after {signal}");
            assert_eq!(files_below(&folder), before);
        }
    }
}

#[test]
fn stopped_restore_removes_only_its_own_directories() {
    let cluster = Cluster::prepare(&[ID]);
    // A restore from this file waits for ever.
    let pipe = backup_folder(&cluster).join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::create_dir_all(cluster.node_dir(2).join("wal")).unwrap();
    let restore = ["snapshot", "restore", pipe.to_str().unwrap(), "--id", "1", "--data-dir"];
    let job = Job::start(&cluster, &restore, &cluster.data_dir());
    let threads = PathBuf::from(format!("/proc/{}/task", job.0.id()));
    let name = |thread: String| fs::read_to_string(threads.join(thread).join("comm")).ok();
    eventually("the job handles signals", || {
        names(&threads).into_iter().filter_map(name).find(|name| name.trim() == "signals")
    });
    fs::create_dir_all(cluster.node_dir(1).join("snapshots")).unwrap();
    job.signal(Signal::SIGTERM);
    assert_eq!(job.exit_code(), Some(2));
    assert_eq!(names(&cluster.data_dir()), ["node-2"]);
}
