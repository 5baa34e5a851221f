//! `kvctl backup` with an encrypted archive in SeaweedFS, through an outage of that server.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use squall_test_support::s3::{KEY_ID, SECRET, Server};

use crate::harness::{Cluster, KVCTL, Reply, eventually};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwd/v8=";
const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid as i32), signal).unwrap();
}

fn backup(arguments: &[&str]) -> Command {
    let mut command = Command::new(KVCTL);
    command.env_clear().env("SQUALL_BACKUP_KEY", KEY).env("RUST_LOG", "trace");
    command.env("AWS_ACCESS_KEY_ID", KEY_ID).env("AWS_SECRET_ACCESS_KEY", SECRET);
    command.arg("backup").args(arguments).arg("--json");
    command
}

#[test]
#[ignore = "long: `make test-long`"]
fn encrypted_archive_in_s3_continues_through_an_outage_and_restores() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    let (data, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Some(server) = Server::seaweedfs(data.path()) else { return };
    let url = server.url("shop 1");
    let read = |arguments: &[&str]| {
        let output = backup(arguments).args(["--from", &url]).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        let report = serde_json::from_slice::<Value>(&output.stdout).ok();
        report.filter(|_| output.status.success()).ok_or(errors)
    };
    cluster.start_all();
    cluster.wait_for_all_features();
    let mut redis = cluster.redis(1);
    let large: String = (0..300_000).map(|_| fastrand::alphanumeric()).collect();
    assert_eq!(redis.call(&["SET", "large", &large]), Reply::ok());

    let (log, impatient) = (scratch.path().join("log"), format!("{url}&timeout=1s"));
    let mut run = backup(&["run", "--to", &impatient, "--log-every", "100ms", "--timeout", "50"]);
    run.arg("-f").arg(cluster.config_file()).stdout(Stdio::null());
    let mut run = KilledOnDrop(run.stderr(File::create(&log).unwrap()).spawn().unwrap());
    eventually("the archive has a snapshot", || read(&["list"]).ok());

    let failure = || Some(cluster.status(1)?["archives"][0]["failure"].as_str()?.to_owned());
    signal(server.pid(), Signal::SIGSTOP);
    eventually("the node shows the outage", || {
        redis.run("INCR counter");
        failure().filter(|failure| failure.contains("timeout"))
    });
    signal(server.pid(), Signal::SIGCONT);
    eventually("the outage is over", || failure().is_none().then_some(()));
    let counter = redis.run("INCR counter");
    signal(run.0.id(), Signal::SIGTERM);
    assert!(eventually("the backup process ends", || run.0.try_wait().unwrap()).success());
    let log = fs::read_to_string(log).unwrap();
    for secret in [KEY, KEY_ID, SECRET, "X-Amz-Signature"] {
        assert!(log.contains("DEBUG") && !log.contains(secret), "{secret} in {log}");
    }

    cluster.kill_all();
    assert_eq!(read(&["verify"]).unwrap()["periods"], 1);
    let mut without_key = backup(&["verify", "--from", &url]);
    assert!(!without_key.env_remove("SQUALL_BACKUP_KEY").output().unwrap().status.success());
    let file = scratch.path().join("restored.snap").display().to_string();
    read(&["restore", "--out", &file]).unwrap();
    drop(cluster);

    let mut restored = Cluster::prepare_to_grow(1, 1, &[NEW_ID]);
    let data_dir = restored.data_dir().display().to_string();
    restored.kvctl_ok(&["snapshot", "restore", &file, "--data-dir", &data_dir]);
    restored.start_all();
    let mut redis = restored.redis(1);
    assert_eq!(redis.run("GET counter"), counter);
    assert!(redis.call(&["GET", "large"]).text() == large);
}
