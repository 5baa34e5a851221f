//! `kvctl bench` leaves a database as it found it.

use std::process::{Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Cluster, KVCTL, eventually};

const USERS_KEYS: &str = "bench:counter\tmine\nkey:0000000000\tmine\n";

fn cluster_in_use() -> Cluster {
    let cluster = Cluster::start_with_all_features();
    cluster.redis(1).run("MSET bench:counter mine key:0000000000 mine");
    cluster
}

/// Starts a long run, and sends `signal` once it has keys.
fn interrupt(cluster: &Cluster, options: &str, signal: Signal) -> ExitStatus {
    let mut bench = Command::new(KVCTL);
    bench.arg("-f").arg(cluster.config_file()).args(["bench", "--clients=2", "--seconds=100"]);
    bench.args(["--timeout=50", "--warm-up=0"]).args(options.split(' '));
    let mut bench = bench.stdout(Stdio::null()).spawn().unwrap();
    eventually("it has keys", || (cluster.redis(1).run("DBSIZE") != "2").then_some(()));
    kill(Pid::from_raw(bench.id().cast_signed()), signal).unwrap();
    bench.wait().unwrap()
}

#[test]
fn every_mode_deletes_its_keys_and_changes_no_other() {
    let cluster = cluster_in_use();
    for mode in ["--keys=1 --mix=put=1,append=1", "--keys=2500 --mix=get=1", "--ids"] {
        let line = format!("bench --clients=2 --seconds=0.2 --warm-up=0 {mode}");
        cluster.kvctl_ok(&Vec::from_iter(line.split(' ')));
        assert_eq!(cluster.kvctl_ok(&["list", "--values"]), USERS_KEYS, "{mode}");
    }
}

#[test]
fn keys_are_deleted_after_a_signal() {
    let cluster = cluster_in_use();
    for (options, signal) in [
        ("--zipfian", Signal::SIGINT),
        ("--mix=get=1 --keys=10000000", Signal::SIGHUP),
        ("--ids", Signal::SIGTERM),
    ] {
        assert!(interrupt(&cluster, options, signal).code().is_some(), "{signal}");
        assert_eq!(cluster.kvctl_ok(&["list", "--values"]), USERS_KEYS, "{signal}");
    }
    interrupt(&cluster, "--mix=get=1 --keys=1", Signal::SIGKILL);
    assert_eq!(cluster.kvctl_ok(&["bench", "--clean"]), "deleted 1 keys of earlier runs\n");
    assert_eq!(cluster.kvctl_ok(&["list", "--values"]), USERS_KEYS);
}

#[test]
fn run_that_could_evict_other_keys_is_refused() {
    let cluster = cluster_in_use();
    cluster.redis(1).run("CONFIG SET maxmemory 4mb maxmemory-policy allkeys-random");
    let output = cluster.kvctl(&["bench", "--value-bytes=100000", "--keys=100", "--seconds=1"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("memory limit"), "{output:?}");
    cluster.kvctl_ok(&["bench", "--keys=100", "--clients=1", "--seconds=0.2", "--warm-up=0"]);
    assert_eq!(cluster.kvctl_ok(&["list", "--values"]), USERS_KEYS);
}
