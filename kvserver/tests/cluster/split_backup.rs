//! Backups, restores and recoveries of a store with partitions.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::backup;
use squall_rpc::{CallContext, Client, ClientConfig, Handler, LocalIdentity, Method};
use squall_rpc::{RpcError, Server, ServerConfig, Status, StatusCode};

use crate::harness::{Cluster, Redis, Reply, eventually, files_below};
use crate::recover::{index_of, recover, set_aside};

pub const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
pub const KEYS: usize = 200;

fn start(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare_to_grow(nodes, nodes, &[]);
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster
}

fn on_keys(redis: &mut Redis, name: &str, arguments: &[&str]) -> Vec<Reply> {
    let command = |number| {
        let key = format!("key:{number}");
        [&[name, &key], arguments].concat().into_iter().map(String::from).collect()
    };
    redis.pipeline(&Vec::from_iter((0..KEYS).map(command))).unwrap()
}

pub fn fill(cluster: &Cluster, value: &str) {
    assert_eq!(on_keys(&mut cluster.redis(1), "SET", &[value]), vec![Reply::ok(); KEYS]);
}

#[track_caller]
pub fn assert_filled(mut redis: Redis, value: &str) {
    assert_eq!(on_keys(&mut redis, "GET", &[]), vec![Reply::bulk(value); KEYS]);
}

pub fn beside(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.data_dir().with_file_name(name)
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

pub fn save(cluster: &Cluster, backup: &Path) -> Value {
    cluster.kvctl_ok(&["snapshot", "save", text(backup), "--json"]).parse().unwrap()
}

pub fn restore(cluster: &Cluster, backup: &Path, options: &[&str]) {
    let data = cluster.data_dir();
    let arguments = ["snapshot", "restore", text(backup), "--data-dir", text(&data)];
    cluster.kvctl_ok(&[&arguments, options].concat());
}

/// Stops a cluster, and gives it a new id. Returns the old directory of node 1.
pub fn renew(cluster: &mut Cluster, nodes: usize) -> PathBuf {
    cluster.kill_all();
    cluster.write_config_of(nodes, &[NEW_ID]);
    set_aside(cluster, 1)
}

#[track_caller]
fn assert_unusable(cluster: &Cluster, backup: &Path, code: i32, problem: &str) {
    let output = cluster.kvctl(&["snapshot", "status", text(backup)]);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && message.contains(problem), "{message}");
}

/// Counts the partitions, once each has a leader.
fn count_partitions(cluster: &Cluster) -> usize {
    let list = || Some(cluster.kvctl(&["partition", "list"])).filter(|run| run.status.success());
    let list = String::from_utf8(eventually("all partitions have leaders", list).stdout).unwrap();
    list.lines().filter(|line| line.contains("database")).count()
}

#[test]
fn directory_restores_keys_scopes_and_shared_state() {
    let mut cluster = start(3);
    let (earlier, backup) = (&beside(&cluster, "earlier"), &beside(&cluster, "backup"));
    fill(&cluster, "old");
    assert!(save(&cluster, backup).get("partitions").is_none() && backup.is_file());
    cluster.split("0", "2");
    save(&cluster, earlier);
    let mut redis = cluster.redis(2);
    fill(&cluster, "new");
    // It replaces a file, and then a directory.
    assert_eq!(save(&cluster, backup)["partitions"].as_array().unwrap().len(), 3);
    assert_eq!(redis.run("ACL SETUSER app on >secret ~* +@all;SELECT 5;SET own 1"), "OK, OK, OK");
    assert_eq!(save(&cluster, backup)["keys"], KEYS + 1);
    let old_id = redis.call(&["NEXTID"]).integer();

    let admin = &mut AdminClient::new(&cluster.config(), Duration::from_secs(30));
    let refusal = backup::save(admin, None, &beside(&cluster, "one"), |_| true).unwrap_err();
    assert!(refusal.to_string().contains("its backup is a directory"), "{refusal}");
    for name in ["group-0.snap", "group-2.snap"] {
        assert_unusable(&cluster, &backup.join(name), 2, "name the directory");
    }
    let packed = beside(&cluster, "backup.tar");
    let mut tar = tar::Builder::new(fs::File::create(&packed).unwrap());
    tar.append_dir_all("squall-backup", backup).and_then(|()| tar.finish()).unwrap();
    assert_unusable(&cluster, &packed, 2, "it is a tar file; unpack it");
    let (part, aside) = (backup.join("group-3.snap"), backup.join("aside"));
    fs::rename(&part, &aside).unwrap();
    assert_unusable(&cluster, backup, 1, "none has slot 8192 of database 0");
    let foreign = cluster.kvctl(&["snapshot", "save", text(backup)]);
    assert!(!foreign.status.success() && aside.exists(), "it has a file of its owner's");
    fs::rename(aside, part).unwrap();

    // The root is older than the partitions, and so the same in both backups.
    fs::copy(earlier.join("group-0.snap"), backup.join("group-0.snap")).unwrap();
    renew(&mut cluster, 3);
    for (source, id) in [(backup, "1"), (backup, "2"), (earlier, "3")] {
        restore(&cluster, source, &["--id", id]);
    }
    cluster.start_all();
    eventually("the node of the other backup is refused", || {
        cluster.log("node-3").contains("did not start from the same state").then_some(())
    });
    assert_filled(cluster.redis(1), "new");
    let mut redis = cluster.redis(2);
    assert_eq!(redis.run("ACL SETUSER other;AUTH app secret;SELECT 5;GET own"), "OK, OK, OK, 1");
    let generation = |id: i64| (id >> 14) & 0xff;
    assert_ne!(generation(redis.call(&["NEXTID"]).integer()), generation(old_id));
    let restored = save(&cluster, backup);
    for partition in restored["partitions"].as_array().unwrap() {
        assert!(partition["revision"].as_u64().unwrap() > backup::REVISIONS_SKIPPED);
    }
    assert_eq!(restored["partitions"][2]["scope"], "database 0, slots 8192-16383");
}

#[test]
fn backups_during_splits_have_all_keys() {
    let mut cluster = start(1);
    fill(&cluster, "value");
    let (mixed, latest) = (&beside(&cluster, "mixed"), &beside(&cluster, "latest"));
    for count in ["2", "4"] {
        thread::scope(|scope| {
            let splitting = scope.spawn(|| cluster.split("0", count));
            while !splitting.is_finished() {
                assert_eq!(save(&cluster, latest)["keys"], KEYS);
            }
        });
        save(&cluster, if count == "2" { mixed } else { latest });
    }
    // As between the two splits of one plan: group 2 has the children 4 and 5.
    for name in ["group-4.snap", "group-5.snap"] {
        fs::copy(latest.join(name), mixed.join(name)).unwrap();
    }
    assert_unusable(&cluster, mixed, 1, "groups 2 and 4 both have slot 0 of database 0");
    fs::remove_file(mixed.join("group-2.snap")).unwrap();

    renew(&mut cluster, 1);
    restore(&cluster, mixed, &[]);
    cluster.start_all();
    eventually("the new cluster completes the plan", || {
        (count_partitions(&cluster) == 5).then_some(())
    });
    cluster.split("1", "2");
    assert_filled(cluster.redis(1), "value");
}

/// Forwards calls to a node, but first refuses the root's snapshot as a node does during a split.
struct LateRefusals {
    node: Client,
    /// The delay of each refusal that is left, the next one last.
    delays: Mutex<Vec<Duration>>,
}

impl Handler for LateRefusals {
    fn call(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        if context.method == Method::KV_BACKUP
            && let Some(delay) = self.delays.lock().pop()
        {
            thread::sleep(delay);
            return Err(Status::new(StatusCode::Failed, "the state still needs the log"));
        }
        self.node.call(context.method, body, Duration::from_secs(30), 0).map_err(
            |error| match error {
                RpcError::Remote(status) => status,
                error => Status::new(StatusCode::Failed, error.to_string()),
            },
        )
    }

    fn notify(&self, _: &CallContext, _: Bytes) {}
}

#[test]
fn backup_succeeds_if_the_split_that_refused_it_has_just_ended() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let cluster = start(1);
    fill(&cluster, "value");
    cluster.split("0", "2");
    let mut config = cluster.config();
    let cluster_id = config.settings.cluster_id.to_be_bytes();
    let identity = |node_id| LocalIdentity { cluster_id, node_id, feature_level: 0 };
    let node = Client::new(cluster.rpc_address(1), ClientConfig::default(), identity(0)).unwrap();
    // The second refusal is the last of a split that has taken longer than the timeout.
    let handler = Arc::new(LateRefusals { node, delays: vec![TIMEOUT, Duration::ZERO].into() });
    let any_port = (cluster.rpc_address(1).ip(), 0).into();
    let link = Server::bind(any_port, ServerConfig::default(), identity(1), handler.clone());
    config.nodes[0].rpc_port = link.as_ref().unwrap().local_addr().port();

    let admin = &mut AdminClient::new(&config, TIMEOUT);
    // The search for the leader would find the node's own address.
    let saved = backup::save_all(admin, Some(1), &beside(&cluster, "backup"), |_| true).unwrap();
    assert_eq!(saved.content.keys, KEYS as u64);
    assert_eq!(*handler.delays.lock(), []);
}

#[test]
fn survivor_is_recovered_with_all_groups() {
    let mut cluster = start(1);
    fill(&cluster, "before");
    cluster.split("0", "2");
    fill(&cluster, "after");
    assert_eq!(cluster.redis(1).run("DEL key:0"), "1");
    let old = &renew(&mut cluster, 1);
    let only_a_group = recover(&cluster, 2, &old.join("group-2"), &["--dry-run"]);
    assert!(only_a_group.contains("has only group 2"), "{only_a_group}");
    let list = recover(&cluster, 0, old, &["--dry-run", "--list"]);
    assert!(list.contains(&format!("has {} keys", KEYS - 1)), "{list}");
    let deletion = index_of("DEL key:0", &list);

    // As a node that stopped in the split: no group has a snapshot, and one has no files.
    let snapshots_of = |dir: &Path| files_below(&dir.join("snapshots")).into_keys();
    let remove = |dir: &Path| snapshots_of(dir).for_each(|file| fs::remove_file(file).unwrap());
    ["group-2", "group-3"].iter().for_each(|name| remove(&old.join(name)));
    let incomplete = recover(&cluster, 2, old, &["--dry-run"]);
    assert!(incomplete.contains("state of every partition"), "{incomplete}");
    remove(old);
    fs::remove_dir_all(old.join("group-1")).unwrap();
    let is_marker = |file: &PathBuf| text(file).contains("/partition-01");
    fs::remove_file(files_below(old).into_keys().find(is_marker).unwrap()).unwrap();

    let before = files_below(old);
    let report = recover(&cluster, 0, old, &["--skip", deletion]);
    assert!(report.contains(&format!("Left out: entry {deletion}: DEL key:0")), "{report}");
    assert!(files_below(old) == before, "the old directory has changed");
    cluster.kvctl_ok(&["snapshot", "status", text(&cluster.data_dir().join("recovered.snap"))]);
    cluster.start_all();
    assert_filled(cluster.redis(1), "after");
    assert_eq!(count_partitions(&cluster), 3);
}
