//! Clusters whose files name no id move to other addresses, use names, and grow.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::harness::{Cluster, Ports, Reply, eventually, free_ports};

const SETTINGS: &[&str] = &["password=secret"];

fn move_node(cluster: &mut Cluster, id: u64, host: &str) {
    let free = free_ports(3);
    cluster.ports[id as usize - 1] = Ports { rpc: free[0], redis: free[1], admin: free[2] };
    cluster.write_config(host, SETTINGS);
}

#[test]
fn cluster_moves_node_by_node_and_all_together() {
    let mut cluster = Cluster::start(SETTINGS);
    cluster.kvctl_ok(&["status", "--wait"]);
    for id in cluster.ids() {
        cluster.stop_node(id);
        move_node(&mut cluster, id, "127.0.0.1");
        cluster.start_node(id);
        cluster.kvctl_ok(&["append", "moved", &id.to_string()]);
        cluster.kvctl_ok(&["status", "--wait"]);
    }
    cluster.kill_all();
    cluster.ids().into_iter().for_each(|id| move_node(&mut cluster, id, "localhost"));
    cluster.start_all();
    cluster.kvctl_ok(&["status", "--wait"]);
    assert_eq!(cluster.kvctl_ok(&["get", "moved"]).trim(), "123");
    assert!(cluster.log("node-1").contains("node 2 has changed its address"));
}

#[test]
fn node_stops_after_its_host_has_lost_its_address() {
    let Some(mut cluster) = Cluster::start_in_network(1, &[]) else { return };
    cluster.network().remove_address(1);
    assert!(cluster.stop_node(1).success());
}

#[test]
fn node_stops_after_another_host_has_taken_its_address() {
    let Some(mut cluster) = Cluster::start_in_network(1, &[]) else { return };
    cluster.network().take_over_address(1);
    let addresses = [cluster.rpc_address(1), cluster.redis_address(1), cluster.admin_address(1)];
    let _new_owner = addresses.map(|address| TcpListener::bind(address).unwrap());
    assert!(cluster.stop_node(1).success());
}

#[test]
fn nodes_added_to_the_file_join_and_found_no_second_cluster() {
    let mut cluster = Cluster::prepare_to_grow(3, 1, &[]);
    cluster.start_all();
    cluster.kvctl_ok(&["put", "key", "value"]);
    cluster.kill_all();
    cluster.write_config_of(3, &[]);
    assert_eq!(cluster.start_all(), 1);
    for id in 2..=3 {
        let address = format!("localhost:{}", cluster.rpc_address(id).port());
        cluster.kvctl_ok(&["member", "add", &id.to_string(), &address]);
        cluster.kvctl_ok(&["member", "promote", &id.to_string()]);
        assert_eq!(cluster.redis(id).call(&["GET", "key"]), Reply::bulk("value"));
    }
    cluster.kvctl_ok(&["status", "--wait"]);
}

#[test]
fn status_follows_names_that_resolve_only_after_the_start() {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|end| end.success()) {
        return squall_test_support::skip!("cannot create a mount namespace");
    }
    let mut cluster = Cluster::prepare_at("localhost", &["listen=127.0.0.1"]);
    let [hosts, sources] =
        ["hosts", "nsswitch"].map(|name| cluster.data_dir().with_file_name(name));
    fs::write(&hosts, "").unwrap();
    fs::write(&sources, "hosts: files\n").unwrap();
    let mounts = format!(
        "mount --bind {} /etc/hosts && mount --bind {} /etc/nsswitch.conf && exec \"$@\"",
        hosts.display(),
        sources.display()
    );
    for id in [1, 2] {
        cluster.start_node_under(id, &["unshare", "--mount", "sh", "-c", &mounts, "-"]);
        eventually("it runs", || cluster.status(id));
    }

    fs::write(&hosts, "127.0.0.1 localhost\n").unwrap();
    eventually("node 1 shows all addresses", || {
        let status = cluster.status(1)?;
        let address = |id| cluster.admin_address(id).to_string();
        let is_listed = |id: u64| status["members"][id as usize - 1]["admin"] == address(id);
        (status["addresses"]["admin"] == address(1) && (1..=3).all(is_listed)).then_some(())
    });
}
