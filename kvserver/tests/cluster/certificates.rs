//! Nodes and clients reload their certificates while they run.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use squall_client::{ClusterConfig, KvClient, http};
use squall_kvserver::resp::RespClient;

use crate::encryption::{has_openssl, issue, make_certificates, make_certificates_for, settings};
use crate::harness::{Cluster, TIMEOUT, eventually};

const RELOADED: &str = "has reloaded its certificates";

fn prepare(nodes: usize) -> Cluster {
    let cluster = Cluster::prepare(&[]);
    cluster.write_config_of(nodes, &settings("live").each_ref().map(String::as_str));
    cluster
}

/// Points `live` at another directory in one step, as Kubernetes does with a secret.
fn swap(folder: &Path, target: &str) {
    symlink(target, folder.join("next")).unwrap();
    fs::rename(folder.join("next"), folder.join("live")).unwrap();
}

fn wait_for_log(cluster: &Cluster, name: &str, text: &str, count: usize) {
    eventually(&format!("{name} logs `{text}` {count} times"), || {
        (cluster.log(name).matches(text).count() >= count).then_some(())
    });
}

fn connect(config: &ClusterConfig, id: u64) -> std::io::Result<RespClient> {
    let address = config.node(id).unwrap().redis_address();
    RespClient::connect(address, config.settings.tls.as_ref(), None, TIMEOUT)
}

#[test]
fn authority_is_replaced_through_a_bundle() {
    if !has_openssl() {
        return;
    }
    let mut cluster = prepare(3);
    let folder = cluster.config_file().with_file_name("");
    make_certificates_for(&folder.join("old"), [3, 3]);
    make_certificates(&folder.join("new"));
    let bundle = ["old/ca.pem", "new/ca.pem"].map(|name| fs::read(folder.join(name)).unwrap());
    for (step, keys) in [("both-old", "old"), ("both-new", "new")] {
        fs::create_dir(folder.join(step)).unwrap();
        fs::write(folder.join(step).join("ca.pem"), bundle.concat()).unwrap();
        for name in ["node.key", "node.pem"] {
            fs::copy(folder.join(keys).join(name), folder.join(step).join(name)).unwrap();
        }
    }
    swap(&folder, "old");
    cluster.start_supervisor();
    cluster.kvctl_ok(&["status", "--wait"]);
    let doctor = || String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
    assert!(doctor().contains("of node 3 expires in"));
    let started_early = cluster.config();
    let mut open = connect(&started_early, 1).unwrap();
    let pids = cluster.supervised_pids();

    for (round, step) in (1..).zip(["both-old", "both-new", "new"]) {
        swap(&folder, step);
        if step != "both-new" {
            kill(cluster.supervisor_pid(), Signal::SIGHUP).unwrap();
        }
        wait_for_log(&cluster, "cluster", RELOADED, 3 * round);
        cluster.kvctl_ok(&["put", "step", step]);
    }
    // Only a signal makes a node report that nothing has changed.
    kill(cluster.supervisor_pid(), Signal::SIGHUP).unwrap();
    wait_for_log(&cluster, "cluster", "has the current certificates", 3);
    assert_eq!(cluster.supervised_pids(), pids);
    assert!(!doctor().contains("expires"), "{}", doctor());
    assert!(!open.call(&[b"PING"]).unwrap().is_error());
    let client = KvClient::new(&started_early).unwrap().with_timeout(TIMEOUT);
    assert_eq!(client.get("step").unwrap().unwrap(), "new");
    http::get_json(&cluster.config().settings, cluster.admin_address(2), "/status").unwrap();

    // The others need their new certificates to connect to a restarted node.
    kill(pids[0], Signal::SIGKILL).unwrap();
    wait_for_log(&cluster, "cluster", "starting it again", 1);
    cluster.kvctl_ok(&["put", "step", "last"]);
    cluster.kvctl_ok(&["status", "--wait"]);

    let text = fs::read_to_string(cluster.config_file()).unwrap().replace("live/", "both-old/");
    let stranger = folder.join("stranger.conf");
    fs::write(&stranger, text).unwrap();
    let stranger = KvClient::new(&ClusterConfig::load(&stranger).unwrap()).unwrap();
    assert!(stranger.with_timeout(std::time::Duration::from_millis(500)).get("step").is_err());
}

#[test]
fn bad_files_leave_the_certificates_in_use() {
    if !has_openssl() {
        return;
    }
    let mut cluster = prepare(1);
    let folder = cluster.config_file().with_file_name("");
    let [live, ours, theirs] = ["live", "ours", "theirs"].map(|name| folder.join(name));
    make_certificates(&ours);
    make_certificates(&theirs);
    fs::create_dir(&live).unwrap();
    fs::copy(ours.join("ca.pem"), live.join("ca.pem")).unwrap();
    let install = |[key, certificate]: &[Vec<u8>; 2]| {
        fs::write(live.join("node.key"), key).unwrap();
        fs::write(live.join("node.pem"), certificate).unwrap();
    };
    install(&issue(&ours, "127.0.0.1", 100));
    cluster.start_node(1);
    cluster.kvctl_ok(&["status", "--wait"]);
    let config = cluster.config();

    let [key, certificate] = issue(&ours, "127.0.0.1", 3);
    for (files, reason) in [
        ([key.clone(), certificate[..certificate.len() / 2].to_vec()], "no certificate in PEM"),
        ([Vec::new(), certificate.clone()], "no private key in PEM"),
        ([issue(&ours, "127.0.0.1", 3)[0].clone(), certificate.clone()], "does not belong"),
        (issue(&theirs, "127.0.0.1", 3), "has signed it"),
        (issue(&ours, "127.0.0.2", 3), "it is not for 127.0.0.1"),
    ] {
        install(&files);
        cluster.signal(1, Signal::SIGHUP);
        wait_for_log(&cluster, "node-1", reason, 1);
        connect(&config, 1).unwrap();
    }
    assert!(!cluster.log("node-1").contains(RELOADED));

    install(&[key, certificate]);
    wait_for_log(&cluster, "node-1", "tls_certificate expires in 2.9 days", 1);
}
