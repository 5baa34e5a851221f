//! Released names work like their replacements: Rust types, keys, flags, metrics and JSON fields.
//!
//! encryption.rs covers `tls_authority`, and damaged_disk.rs the field for the vote floor.

#![allow(deprecated)]

use std::process::{Command, Stdio};

use serde_json::Value;
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::clerk::{Clerk, ClerkError};
use squall_kvserver::client::KvClient;
use squall_kvserver::latency;
use squall_kvserver::operator::{Operator, OperatorError};

use crate::harness::{Cluster, KVCTL, KVSERVER, Reply, TIMEOUT, eventually, http_get};

#[test]
fn rust_types() {
    let cluster = Cluster::single_node(&[]);
    let client: KvClient = Clerk::new(&cluster.config()).unwrap().with_timeout(TIMEOUT);
    let length: Result<_, ClerkError> = client.append("a", "12");
    assert_eq!(length.unwrap(), 2);
    let _: Option<latency::StageTimestamps> = None::<latency::Moments>;
    let mut admin: AdminClient = Operator::new(&cluster.config(), TIMEOUT);
    assert_eq!(admin.members().unwrap()[0].part, "voter");
    assert!(matches!(admin.transfer(Some(9)), Err(OperatorError::Refused(_))));
}

#[test]
fn configuration_keys() {
    for lines in [
        ["heartbeat_ms=37", "no_leader_wait_ms=1234", "reads=lease"],
        ["heartbeat_interval_ms=37", "leader_wait_timeout_ms=1234", "read_mode=lease"],
    ] {
        let settings = Cluster::prepare(&lines).config().settings;
        let values = (settings.heartbeat_ms, settings.no_leader_wait_ms, settings.lease_reads);
        assert_eq!(values, (37, 1234, true), "{lines:?}");
    }
}

#[test]
fn flags() {
    let mut cluster = Cluster::single_node(&[]);
    let backup = cluster.config_file().with_file_name("backup");
    cluster.kvctl_ok(&["put", "a", "1"]);
    cluster.kvctl_ok(&["snapshot", "save", backup.to_str().unwrap()]);
    cluster.kill_all();
    cluster.write_config_of(1, &["cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33"]);
    for (config_flag, data_flag) in [("-f", "--data"), ("--config", "--data-dir")] {
        let data = tempfile::tempdir().unwrap();
        let command = |program: &str, words: &[&str]| {
            let mut command = Command::new(program);
            command.args(words).arg(config_flag).arg(cluster.config_file());
            command.arg(data_flag).arg(data.path());
            command
        };
        let output = command(KVCTL, &["snapshot", "restore"]).arg(&backup).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        // The node stops when its standard input closes, so it cannot outlive the test.
        let mut node = command(KVSERVER, &["node", "--supervised", "--id", "1"]);
        let mut node = node.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        assert_eq!(cluster.redis(1).call(&["GET", "a"]), Reply::bulk("1"));
        node.wait().unwrap();
        // An unknown flag would fail before `--help` is reached.
        let output = command(KVSERVER, &["cluster"]).arg("--help").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn metrics() {
    let cluster = Cluster::single_node(&[]);
    let mut connection = cluster.redis(1);
    connection.call(&["PING"]);
    for (old, new, least) in [
        ("squall_blocking_jobs", "squall_blocking_queue_depth", 0),
        ("squall_redis_clients", "squall_redis_connected_clients", 1),
        ("squall_worker_sleeps_total", "squall_worker_parks_total", 1),
    ] {
        // A scrape is not atomic.
        eventually(&format!("{old} equals {new}"), || {
            let (_, text) = http_get(cluster.admin_address(1), "/metrics").ok()?;
            let sum = |name| {
                let samples =
                    text.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
                let values =
                    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
                values.reduce(|sum, value| sum + value)
            };
            (sum(old)? == sum(new)? && sum(old)? >= least).then_some(())
        });
    }
}

#[test]
fn json_fields() {
    let cluster = Cluster::single_node(&[]);
    let list: Value =
        serde_json::from_str(&cluster.kvctl_ok(&["member", "list", "--json"])).unwrap();
    for document in [list, cluster.status(1).unwrap()] {
        for field in ["part", "peer_role"] {
            assert_eq!(document["members"][0][field], "voter", "{field} in {document}");
        }
    }
}
