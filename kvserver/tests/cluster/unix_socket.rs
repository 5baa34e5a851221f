//! The Redis protocol over a Unix socket.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use crate::harness::{Cluster, Redis, eventually};

/// The path is relative to the configuration file.
const KEY: &str = "node0unixsocket=first.sock";

fn path(cluster: &Cluster) -> PathBuf {
    cluster.config_file().with_file_name("first.sock")
}

#[test]
fn clients_authenticate_and_are_listed_as_in_redis() {
    let cluster = Cluster::start(&[KEY, "unix_socket_permissions=660", "password=secret"]);
    let path = path(&cluster);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
    let mut redis = Redis::connect_unix(&path).unwrap();
    assert!(redis.run("GET k").starts_with("NOAUTH"));
    assert_eq!(redis.run("AUTH secret;SET k v;GET k"), "OK, OK, v");

    let line = redis.run("CLIENT INFO");
    let address = format!("{}:0", path.display());
    assert!(line.contains(&format!(" addr={address} laddr={address} ")), "{line}");
    assert!(line.contains(" flags=U "), "{line}");
    let settings = format!("[unixsocket {} unixsocketperm 660]", path.display());
    assert_eq!(redis.run("CONFIG GET unixsocket unixsocketperm"), settings);
    let kill = format!("AUTH secret;CLIENT KILL ADDR {address}");
    assert_eq!(cluster.redis(1).run(&kill), "OK, 1");
    assert_eq!(redis.rest(), "");
}

#[test]
fn waiting_clients_that_leave_are_noticed() {
    let cluster = Cluster::start(&[KEY]);
    let mut other = cluster.redis(1);
    let mut subscriber = Redis::connect_unix(&path(&cluster)).unwrap();
    subscriber.run("SUBSCRIBE news");
    assert_eq!(other.run("PUBLISH news hello"), "1");
    assert_eq!(subscriber.next(), "[message news hello]");
    let mut blocked = Redis::connect_unix(&path(&cluster)).unwrap();
    blocked.send(b"BLPOP jobs 0\r\n").unwrap();
    eventually("the wait", || (!other.run("CLIENT LIST FLAGS Ub").is_empty()).then_some(()));

    drop((subscriber, blocked));
    eventually("their end", || other.run("CLIENT LIST FLAGS U").is_empty().then_some(()));
    assert_eq!(other.run("PUBLISH news again;RPUSH jobs a;LPOP jobs"), "0, 1, a");
}

#[test]
fn file_is_replaced_after_a_crash_and_removed_at_a_stop() {
    let mut cluster = Cluster::prepare(&[KEY]);
    let path = path(&cluster);
    let start = |cluster: &mut Cluster| {
        cluster.start_node(1);
        let mut redis = eventually("the socket", || Redis::connect_unix(&path).ok());
        assert_eq!(redis.run("ECHO up"), "up");
    };
    start(&mut cluster);
    cluster.kill_node(1);
    assert!(path.exists());
    start(&mut cluster);
    assert!(cluster.stop_node(1).success());
    assert!(!path.exists());

    // A stop needs no file, and leaves that of another process.
    start(&mut cluster);
    fs::remove_file(&path).unwrap();
    let other = UnixListener::bind(&path).unwrap();
    assert!(cluster.stop_node(1).success());
    let (code, log) = cluster.run_node_to_exit(1);
    assert!(code == Some(2) && log.contains("another process listens"), "{log}");

    drop(other);
    fs::remove_file(&path).unwrap();
    fs::write(&path, "data").unwrap();
    let (code, log) = cluster.run_node_to_exit(1);
    assert!(code == Some(2) && log.contains("is not a socket"), "{log}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
}

#[test]
fn nodes_of_one_host_cannot_share_a_path() {
    let cluster = Cluster::prepare(&[KEY, "node1unixsocket=first.sock"]);
    let (code, log) = cluster.run_node_to_exit(1);
    assert!(code == Some(2) && log.contains("node0unixsocket has this path, too"), "{log}");
}
