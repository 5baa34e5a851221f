//! The password and the use of TLS change by rolling restarts, and no request fails.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use squall_client::config::Password;
use squall_client::{ClusterConfig, KvClient, http};
use squall_kvserver::resp::RespClient;

use crate::encryption::{has_openssl, make_certificates, settings};
use crate::harness::{Cluster, Redis, TIMEOUT};

/// A plain server does not respond to a TLS handshake, so the client must give up.
const REFUSAL: Duration = Duration::from_millis(500);

fn write(cluster: &Cluster, lines: &str) -> ClusterConfig {
    cluster.write_config("127.0.0.1", &[lines]);
    cluster.config()
}

/// Whether a Redis client with the credentials of `config` can write at node `id`.
fn redis_works(config: &ClusterConfig, id: u64, timeout: Duration) -> bool {
    let (address, settings) = (config.node(id).unwrap().redis_address(), &config.settings);
    let password = settings.password.as_ref().map(Password::expose);
    RespClient::connect(address, settings.tls.as_ref(), password, timeout)
        .and_then(|mut client| client.call(&[b"INCR", b"logins"]))
        .is_ok_and(|reply| !reply.is_error())
}

fn append_until(stopping: &AtomicBool, config: &ClusterConfig, key: &str) {
    let client = KvClient::new(config).unwrap().with_timeout(TIMEOUT);
    let mut length = client.append(key, "x").unwrap();
    while !stopping.load(Ordering::SeqCst) {
        length += 1;
        assert_eq!(client.append(key, "x").unwrap(), length);
    }
}

/// Stops the clients on a panic too, or their scope would hang.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Starts with the first file and restarts into the others, under load from clients that have the
/// file before each step and from those that have the one after it. Returns the first file.
fn roll(cluster: &mut Cluster, files: [&str; 4]) -> ClusterConfig {
    let first = write(cluster, files[0]);
    cluster.ids().into_iter().for_each(|id| cluster.start_node(id));
    cluster.kvctl_ok(&["status", "--wait"]);
    let mut before = first.clone();
    for lines in &files[1..] {
        let after = write(cluster, lines);
        let stopping = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = Stop(&stopping);
            scope.spawn(|| append_until(&stopping, &before, "before"));
            scope.spawn(|| append_until(&stopping, &after, "after"));
            for id in cluster.ids() {
                assert_eq!(cluster.stop_node(id).code(), Some(0));
                cluster.start_node(id);
                cluster.kvctl_ok(&["status", "--wait"]);
                for (config, node) in [(&before, id), (&after, id), (&after, id % 3 + 1)] {
                    assert!(
                        redis_works(config, node, TIMEOUT),
                        "node {node} on the way to {lines}"
                    );
                    let admin = config.node(node).unwrap().admin_address();
                    http::get_json(&config.settings, admin, "/status").unwrap();
                }
            }
        });
        let doctor = String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
        assert_eq!(doctor.contains("Node 3 runs with"), *lines != files[3], "{doctor}");
        before = after;
    }
    first
}

fn assert_refused(config: &ClusterConfig) {
    assert!(config.nodes.iter().all(|node| !redis_works(config, node.id, REFUSAL)));
    let client = KvClient::new(config).unwrap().with_timeout(REFUSAL);
    assert!(client.get("before").is_err());
}

/// The files from no credentials to a password and TLS.
fn securing(cluster: &Cluster) -> [String; 4] {
    make_certificates(&cluster.config_file().with_file_name("ours"));
    let strict = format!("password=secret\n{}", settings("ours").join("\n"));
    let in_mode = |mode| format!("{strict}\npassword_mode={mode}\ntls_mode={mode}");
    [String::new(), in_mode("allow"), in_mode("prefer"), strict]
}

#[test]
fn password_and_tls_are_turned_on() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    let files = securing(&cluster);
    roll(&mut cluster, files.each_ref().map(String::as_str));
    let [mut plain, mut anonymous] = [cluster.config(), cluster.config()];
    plain.settings.tls = None;
    anonymous.settings.password = None;
    assert_refused(&plain);
    assert_refused(&anonymous);
    assert!(http::get_json(&plain.settings, cluster.admin_address(1), "/status").is_err());
}

#[test]
#[ignore = "long: `make test-long`"]
fn password_and_tls_are_turned_off() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    let mut files = securing(&cluster);
    files.reverse();
    assert_refused(&roll(&mut cluster, files.each_ref().map(String::as_str)));
}

#[test]
fn password_changes() {
    let mut cluster = Cluster::prepare(&[]);
    fs::write(cluster.config_file().with_file_name("new"), "new\n").unwrap();
    let files = [
        "password=old",
        "password=old\nsecond_password_file=new",
        "password_file=new\nsecond_password=old",
        "password_file=new",
    ];
    assert_refused(&roll(&mut cluster, files));
}

#[test]
fn transition_does_not_reach_the_record_of_the_default_user() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.write_config_of(1, &["password=a\nsecond_password=b\npassword_mode=prefer"]);
    cluster.start_node(1);
    let mut redis = cluster.redis(1);
    assert!(redis.run("AUTH c").contains("WRONGPASS"));
    assert!(redis.run("ACL SETUSER default >c").contains("is being changed"));
    // Other rules leave the file's passwords in force, and the login without one.
    assert_eq!(redis.run("ACL SETUSER default -flushall; SET k v; AUTH b"), "OK, OK, OK");
    assert_eq!(cluster.redis(1).run("GET k"), "v");
    let doctor = || String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
    assert!(!doctor().contains("its own"));

    assert_eq!(redis.run("CONFIG SET requirepass c"), "OK");
    let mut late = Redis::connect(cluster.redis_address(1)).unwrap();
    assert!(late.run("GET k").contains("NOAUTH"));
    assert!(late.run("AUTH b").contains("WRONGPASS"));
    assert!(doctor().contains("has given the user `default` its own"));
}
