//! Splits of a cluster that serves: with clients of every kind, and with nodes that die meanwhile.

use std::fs;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::history::Clients;
use crate::harness::load::Load;
use crate::harness::{Cluster, KVCTL, Reply, eventually};
use crate::tracking::assert_invalidated;

/// Its clients wait out an election on a busy machine.
fn start_with_two_workers() -> Cluster {
    let mut cluster = Cluster::prepare(&[]);
    cluster.node_options = vec!["--workers", "2"];
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster
}

fn partitions(cluster: &Cluster) -> Value {
    serde_json::from_slice(&cluster.kvctl(&["partition", "list", "--json"]).stdout)
        .unwrap_or_default()
}

/// Waits until no split is in progress, and each of `count` partitions has a leader and 3 replicas.
fn wait_until_whole(cluster: &Cluster, count: usize) {
    eventually("the split has ended on all nodes", || {
        let list = partitions(cluster);
        let rows = list["partitions"].as_array()?;
        let is_whole = |row: &Value| {
            row["leader"].is_u64() && row["responding"].as_array().unwrap().len() == 3
        };
        let has_deleted_parents =
            cluster.ids().iter().all(|id| cluster.groups_on_disk(*id).len() == count);
        (list["split"].is_null()
            && rows.len() == count
            && rows.iter().all(is_whole)
            && has_deleted_parents)
            .then_some(())
    });
}

#[test]
fn splits_under_load_lose_nothing_and_show_no_error() {
    let mut cluster = start_with_two_workers();
    assert_eq!(cluster.redis(1).run("DEBUG POPULATE 5000 filler"), "OK");
    let (clients, load) = (Clients::of(&cluster, None), Load::start(&cluster));
    for (database, into) in [("1", "1"), ("0", "2"), ("0", "4")] {
        cluster.split(database, into);
        clients.wait_for_operations(100);
        load.wait_for_rounds(&cluster.ids(), 3);
    }
    assert_eq!(clients.errors(), Vec::<String>::new());
    clients.check();
    let record = load.stop();
    assert_eq!(cluster.ids().iter().map(|id| record.in_doubt(*id)).sum::<usize>(), 0);
    wait_until_whole(&cluster, 6);
    eventually("each node leads two partitions", || {
        let list = partitions(&cluster);
        let led_by = |id: u64| {
            list["partitions"].as_array().unwrap().iter().filter(|row| row["leader"] == id).count()
        };
        (cluster.ids().into_iter().map(led_by).eq([2, 2, 2])).then_some(())
    });

    cluster.kill_all();
    cluster.start_all();
    record.check(&cluster, &[2]);
    let Reply::Array(fillers) = cluster.redis(3).call(&["KEYS", "filler:*"]) else { panic!() };
    assert_eq!(fillers.len(), 5000);
}

#[test]
fn waiting_watching_and_listening_clients_live_through_a_split() {
    let cluster = start_with_two_workers();
    let mut writer = cluster.redis(1);
    assert_eq!(
        writer.run("SET kept 1;SET changed 1;SET cached 1;CONFIG SET notify-keyspace-events KE$"),
        "OK, OK, OK, OK"
    );
    let [mut blocked, mut across, mut kept, mut changed, mut absent, mut subscriber, mut cache] =
        [2, 3, 2, 3, 1, 2, 3].map(|id| cluster.redis(id));
    blocked.send(b"BLPOP queue 0\r\n").unwrap();
    across.send(b"BLPOP a b 0\r\n").unwrap();
    for id in [2, 3] {
        eventually("the client is blocked", || {
            cluster.redis(id).run("INFO clients").contains("blocked_clients:1").then_some(())
        });
    }
    assert_eq!(
        [kept.run("WATCH kept"), changed.run("WATCH changed"), absent.run("WATCH gone")],
        ["OK"; 3]
    );
    assert_eq!(writer.run("SET gone 1;DEL gone"), "OK, 1");
    assert_eq!(
        subscriber.run("SUBSCRIBE __keyspace@0__:later"),
        "[subscribe __keyspace@0__:later 1]"
    );
    let id = cache.run("CLIENT ID");
    assert_eq!(cache.run("SUBSCRIBE __redis__:invalidate"), "[subscribe __redis__:invalidate 1]");
    let mut reader = cluster.redis(3);
    assert_eq!(reader.run(&format!("CLIENT TRACKING ON REDIRECT {id};GET cached")), "OK, 1");

    cluster.redis(3).run("MULTI;GET a;NEXTID;EXEC");
    let refused = cluster.kvctl(&["database", "split", "0", "--into", "4"]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(message.contains("node 3 ran EXEC with data beyond this database"), "{refused:?}");
    assert_eq!((refused.status.code(), cluster.groups_on_disk(1)), (Some(2), [].into()));
    cluster.kvctl_ok(&["database", "split", "0", "--into", "4", "--force"]);

    assert_eq!([writer.run("RPUSH b x"), across.next()], ["1", "[b x]"]);
    assert_eq!(
        writer.run("RPUSH queue job;SET changed 2;SET later 1;SET cached 2"),
        "1, OK, OK, OK"
    );
    assert_eq!(blocked.next(), "[queue job]");
    assert_eq!(kept.run("MULTI;INCR kept;EXEC"), "OK, QUEUED, [2]");
    assert_eq!(changed.run("MULTI;INCR changed;EXEC"), "OK, QUEUED, nil");
    assert_eq!(absent.run("MULTI;INCR gone;EXEC"), "OK, QUEUED, nil");
    assert_eq!(subscriber.next(), "[message __keyspace@0__:later set]");
    assert_invalidated(&mut cache, "cached");
}

/// A follower that has not seen the seal forwards the scripts to a leader that never replies. They
/// are then in doubt, and the child that knows their outcome need not have their key.
#[test]
fn scripts_in_doubt_at_the_first_split_run_once_where_their_keys_are() {
    let cluster = start_with_two_workers();
    cluster.make_leader(1);
    let increment = |key: usize| format!("EVAL \"return redis.call('INCR', ARGV[1])\" 0 {key}\r\n");
    let mut clients = Vec::from_iter((0..16).map(|_| cluster.redis(2)));
    for (key, client) in clients.iter_mut().enumerate() {
        client.send(increment(key).as_bytes()).unwrap();
        assert_eq!(client.next(), "1");
    }

    cluster.signal(2, Signal::SIGSTOP);
    for (key, client) in clients.iter_mut().enumerate() {
        client.send(increment(key).as_bytes()).unwrap();
    }
    cluster.kvctl_ok(&["database", "split", "0", "--into", "4", "--force"]);
    cluster.signal(1, Signal::SIGSTOP);
    cluster.signal(2, Signal::SIGCONT);

    for (key, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.next(), "2", "key {key}");
    }
}

#[test]
fn member_that_misses_two_splits_catches_up() {
    let mut cluster = start_with_two_workers();
    assert_eq!(cluster.redis(1).run("DEBUG POPULATE 2000"), "OK");
    cluster.split("0", "2");
    cluster.kill_node(3);
    cluster.split("0", "4");
    cluster.split("2", "1");
    assert_eq!(cluster.redis(2).run("SET key:7 later;DEL key:8"), "OK, 1");
    eventually("the parents are deleted", || {
        (cluster.groups_on_disk(1) == [4, 5, 6, 7, 8, 9].into()).then_some(())
    });

    cluster.start_node(3);
    wait_until_whole(&cluster, 6);
    // From here on, every write needs its replicas.
    cluster.kill_node(1);
    assert_eq!(cluster.redis(3).run("GET key:7;DEBUG POPULATE 3000;DBSIZE"), "later, OK, 3000");
}

#[test]
fn lost_files_of_a_partition_stop_the_node_and_destroy_nothing() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["partitions=2"]);
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("SET a 1;SET b 2"), "OK, OK");
    cluster.split("0", "2");
    eventually("the root has dropped the seal", || {
        cluster.number(1, "snapshot_index").filter(|index| *index > 0)
    });
    cluster.stop_node(1);

    let (snapshots, aside) =
        (cluster.node_dir(1).join("group-2/snapshots"), cluster.data_dir().join("aside"));
    fs::rename(&snapshots, &aside).unwrap();
    let (code, log) = cluster.run_node_to_exit(1);
    assert!(code != Some(0) && log.contains("group-2"), "{log}");
    fs::remove_dir_all(&snapshots).unwrap();
    fs::rename(&aside, &snapshots).unwrap();
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("GET a;GET b"), "1, 2");
}

/// Requests a split, and does not wait for it.
fn start_split(cluster: &Cluster, into: usize) -> Child {
    let mut kvctl = Command::new(KVCTL);
    kvctl.arg("-f").arg(cluster.config_file());
    kvctl.args(["database", "split", "0", "--timeout", "50", "--into", &into.to_string()]);
    kvctl.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[test]
#[ignore = "long: `make test-long`"]
fn kills_at_each_stage_of_a_split_lose_nothing() {
    // The text in a node's log at which it dies; without one, when it creates the children's files.
    let stages =
        [None, Some("has split at entry"), Some("starts after entry"), Some("is no longer needed")];
    for (stage, kills_all) in stages.into_iter().flat_map(|stage| [(stage, false), (stage, true)]) {
        let mut cluster = start_with_two_workers();
        assert_eq!(cluster.redis(1).run("DEBUG POPULATE 20000 filler"), "OK");
        let (clients, load) = (Clients::of(&cluster, None), Load::start(&cluster));
        // The root splits first, and then a partition.
        for into in [2, 4] {
            let victim = cluster.wait_for_leader();
            let progress = |cluster: &Cluster| match stage {
                Some(text) => cluster.log(&format!("node-{victim}")).matches(text).count(),
                None => cluster.groups_on_disk(victim).len(),
            };
            let before = progress(&cluster);
            let mut kvctl = start_split(&cluster, into);
            while progress(&cluster) == before && kvctl.try_wait().unwrap().is_none() {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
            let victims = if kills_all { cluster.ids() } else { vec![victim] };
            victims.iter().for_each(|id| cluster.kill_node(*id));
            victims.iter().for_each(|id| cluster.start_node(*id));
            assert!(kvctl.wait().unwrap().success(), "{stage:?}, into {into}");
            wait_until_whole(&cluster, into + 1);
            clients.wait_for_operations(50);
        }
        clients.check();
        load.stop().check(&cluster, &[1]);
        let Reply::Array(fillers) = cluster.redis(2).call(&["KEYS", "filler:*"]) else { panic!() };
        assert_eq!(fillers.len(), 20_000, "{stage:?}");
        cluster.kvctl_ok(&["check"]);
    }
}

#[test]
fn damaged_log_from_an_interrupted_creation_is_replaced() {
    let cluster = Cluster::single_node(&[]);
    assert_eq!(cluster.redis(1).run("SET b 1"), "OK");
    let log = cluster.node_dir(1).join("group-2/wal");
    std::fs::create_dir_all(&log).unwrap();
    std::fs::write(log.join(format!("{:020}.wal", 1)), [7; 8192]).unwrap();
    cluster.split("0", "2");
    assert_eq!(cluster.redis(1).run("INCR b"), "2");
}
