//! What `kvctl` does through the RPC port.

use std::fs;
use std::process::{Child, Command, Stdio};

use serde_json::json;

use super::{ON, expect, expect_anywhere, matching, path, show, start};
use crate::harness::{Cluster, KVCTL, eventually};

#[test]
fn changes_of_keys_and_of_the_cluster_have_lines() {
    let cluster = start(&[]);
    let follower = cluster.others(cluster.wait_for_leader())[0];
    cluster.kvctl_ok(&["put", "greeting", "secret"]);
    cluster.kvctl_ok(&["get", "greeting"]);
    assert!(cluster.kvctl(&["--timeout", "50", "exec", "FLUSHALL"]).status.success());
    cluster.make_leader(follower);
    cluster.kvctl_ok(&["compact"]);
    cluster.kvctl_ok(&["config", "set", "lost_after_ms", "2min"]);
    cluster.kvctl(&["node", "promote", "7"]);
    cluster.split("0", "2");
    for pattern in [
        json!({ "event": "login", "outcome": "ok" }),
        json!({ "event": "write", "keys": ["greeting"], "arguments": null, "outcome": "ok" }),
        json!({ "event": "flush", "command": "flushall", "outcome": "ok" }),
        json!({ "command": "transfer", "details": { "node": follower, "group": 0 } }),
        json!({ "command": "compact", "outcome": "ok" }),
        json!({ "event": "settings", "command": "config", "outcome": "ok" }),
        json!({ "command": "node|promote", "outcome": "failed" }),
        json!({ "command": "split", "outcome": "ok" }),
    ] {
        let line = expect_anywhere(&cluster, pattern);
        assert!(line["port"] == "rpc" && line["address"].is_string(), "{line}");
    }
    for id in cluster.ids() {
        assert!(matching(&cluster, id, &json!({ "command": "get" })).is_empty());
    }
}

#[test]
fn exports_backups_and_imports_have_lines() {
    let cluster = Cluster::single_node(&[ON]);
    let file = |name| cluster.config_file().with_file_name(name).display().to_string();
    cluster.redis(1).run("SET a 1;SET b 2");
    cluster.kvctl_ok(&["export", &file("dump.rdb")]);
    cluster.kvctl_ok(&["snapshot", "save", &file("backup")]);
    assert!(show(&cluster, 1, "export", "outcome").len() >= 2);
    expect(&cluster, 1, json!({ "event": "export", "command": "snapshot", "port": "rpc" }));

    cluster.kvctl_ok(&["import", &file("dump.rdb"), "--flush"]);
    expect(&cluster, 1, json!({ "event": "import", "count": 2, "outcome": "ok" }));
    expect(&cluster, 1, json!({ "event": "flush", "port": "rpc", "outcome": "ok" }));
}

#[test]
fn import_stays_an_import_after_a_reconnect_and_in_a_divided_store() {
    let source = Cluster::single_node(&[]);
    source.redis(1).run("MSET a 1 b 2 c 3");
    let dump = source.config_file().with_file_name("dump.rdb").display().to_string();
    source.kvctl_ok(&["export", &dump]);
    let divided = Cluster::single_node(&[ON, "partitions=4"]);
    divided.kvctl_ok(&["import", &dump]);
    expect(&divided, 1, json!({ "event": "import", "count": 3, "outcome": "ok" }));
    drop(divided);

    struct Import(Child);
    impl Drop for Import {
        fn drop(&mut self) {
            _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
    let mut cluster = Cluster::single_node(&[ON]);
    let mut kvctl = Command::new(KVCTL);
    kvctl.arg("-f").arg(cluster.config_file()).stdin(Stdio::piped()).stdout(Stdio::null());
    kvctl.args(["import", "--scan", "--from", &source.redis_address(1).to_string()]);
    let _import = Import(kvctl.spawn().unwrap());
    let copy = |cluster: &Cluster, key: &str| {
        source.redis(1).run(&format!("SET {key} 1"));
        let exists = || cluster.redis(1).run(&format!("EXISTS {key}")) == "1";
        eventually("a key is copied", || exists().then_some(()));
    };
    copy(&cluster, "earlier");
    cluster.kill_node(1);
    fs::remove_file(path(&cluster, 1)).unwrap();
    cluster.start_all();
    copy(&cluster, "later");
    assert_eq!(show(&cluster, 1, "write", "command keys"), [""; 0]);
    expect(&cluster, 1, json!({ "event": "import", "outcome": "ok" }));
}

#[test]
fn wrong_password_is_a_refused_login() {
    let cluster = Cluster::single_node(&[ON, "password=sesame"]);
    let text = fs::read_to_string(cluster.config_file()).unwrap();
    fs::write(cluster.config_file(), text.replace("sesame", "wrong")).unwrap();
    assert!(!cluster.kvctl(&["--timeout", "1", "put", "k", "v"]).status.success());
    expect(&cluster, 1, json!({ "event": "login", "port": "rpc", "error": "WRONG_CLUSTER" }));
}
