//! What clients see of a divided database: the cluster port, revisions, and commands about nodes.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use serde_json::Value;
use squall_client::{CacheOptions, CachingClient, IdSupply, KvClient};

use crate::harness::{Cluster, KVCTL, Redis, Reply, eventually, free_ports};

const KEYS: usize = 200;

/// Three nodes with the Sentinel port and the cluster port, and four partitions of database 0.
struct Nodes {
    cluster: Cluster,
    sentinel_ports: Vec<u16>,
    cluster_ports: Vec<u16>,
}

impl Nodes {
    fn start() -> Nodes {
        let mut cluster = Cluster::prepare(&[]);
        let (sentinel_ports, cluster_ports) = (free_ports(3), free_ports(3));
        let mut lines = vec!["partitions=4".to_owned()];
        for index in 0..3 {
            lines.push(format!("node{index}sentinelport={}", sentinel_ports[index]));
            lines.push(format!("node{index}clusterport={}", cluster_ports[index]));
        }
        cluster.write_config("127.0.0.1", &Vec::from_iter(lines.iter().map(String::as_str)));
        cluster.start_all();
        write_keys(&mut cluster.redis(1), "k");
        Nodes { cluster, sentinel_ports, cluster_ports }
    }
}

fn connect(port: u16) -> Redis {
    Redis::connect(([127, 0, 0, 1], port).into()).unwrap()
}

fn write_keys(redis: &mut Redis, prefix: &str) {
    let set =
        |number: usize| vec!["SET".to_owned(), format!("{prefix}{number}"), number.to_string()];
    let replies = redis.pipeline(&Vec::from_iter((0..KEYS).map(set)));
    assert_eq!(replies.unwrap(), vec![Reply::ok(); KEYS]);
}

fn items(reply: &Reply) -> &[Reply] {
    let Reply::Array(items) = reply else { panic!("{reply:?} is no array") };
    items
}

/// Returns the first slot, the last one and the primary's port of each range.
fn slot_ranges(redis: &mut Redis) -> Vec<(i64, i64, u16)> {
    let describe = |range: &Reply| {
        let range = items(range);
        (range[0].integer(), range[1].integer(), items(&range[2])[1].integer() as u16)
    };
    items(&redis.call(&["CLUSTER", "SLOTS"])).iter().map(describe).collect()
}

fn scan(redis: &mut Redis, command: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let page = redis.call(&[command, &cursor, "COUNT", "30"]);
        cursor = items(&page)[0].text();
        keys.extend(items(&items(&page)[1]).iter().map(Reply::text));
        if cursor == "0" {
            return keys;
        }
    }
}

/// Waits until the primaries together have each key once. A leader may move between two requests.
fn expect_keys_once(port: u16, primaries: usize) -> Vec<(i64, i64, u16)> {
    eventually("the shards add up", || {
        let ranges = slot_ranges(&mut connect(port));
        let ports = BTreeSet::from_iter(ranges.iter().map(|range| range.2));
        let (mut size, mut listed, mut scanned) = (0, 0, Vec::new());
        for mut primary in ports.iter().map(|port| connect(*port)) {
            size += primary.call(&["DBSIZE"]).integer() as usize;
            listed += items(&primary.call(&["KEYS", "*"])).len();
            scanned.extend(scan(&mut primary, "SCAN"));
        }
        let counts = [size, listed, scanned.len(), BTreeSet::from_iter(&scanned).len()];
        (ports.len() == primaries && counts == [KEYS; 4]).then_some(ranges)
    })
}

#[test]
fn cluster_port_has_a_shard_for_each_leader_also_after_a_failure() {
    let mut nodes = Nodes::start();
    let ports = nodes.cluster_ports.clone();
    let ranges = expect_keys_once(ports[0], 3);
    assert_eq!((ranges[0].0, ranges.last().unwrap().1), (0, 16383));
    assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0), "{ranges:?}");
    // The slot of `k1` is 12706.
    let redirects_to_primary = |ports: &[u16]| {
        let ranges = slot_ranges(&mut connect(ports[0]));
        let primary = ranges.iter().find(|range| 12706 <= range.1)?.2;
        let moved = format!("MOVED 12706 127.0.0.1:{primary}");
        let expected = |port| if port == primary { "1" } else { moved.as_str() };
        ports.iter().all(|port| connect(*port).run("GET k1") == expected(*port)).then_some(())
    };
    eventually("only the primary has the key", || redirects_to_primary(&ports));
    eventually("each node is the primary of its own shard", || {
        let shard = |port: &u16| connect(*port).run("CLUSTER MYSHARDID");
        let is_primary = |port: &u16| connect(*port).run("ROLE").starts_with("[master");
        let shards = BTreeSet::from_iter(ports.iter().map(shard));
        (shards.len() == 3 && ports.iter().all(is_primary)).then_some(())
    });
    eventually("the shards' statistics add up", || {
        let rows = |port: &u16| {
            connect(*port).call(&["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "4000", "13000"])
        };
        (ports.iter().map(|port| items(&rows(port)).len()).sum::<usize>() == 9001).then_some(())
    });
    for mut node in ports.iter().map(|port| connect(*port)) {
        assert_eq!(node.run("CLUSTER GETKEYSINSLOT 12706 5"), "[k1]");
        assert_eq!(node.run("CLUSTERSCAN 0 SLOT 12706 COUNT 1000"), "[0 [k1]]");
        assert_eq!(scan(&mut node, "CLUSTERSCAN").len(), KEYS);
    }

    let root_leader = nodes.cluster.wait_for_leader();
    nodes.cluster.kill_node(root_leader);
    let live = nodes.cluster.running();
    let ports = Vec::from_iter(live.iter().map(|id| ports[*id as usize - 1]));
    let named = connect(nodes.sentinel_ports[live[0] as usize - 1]).call(&[
        "SENTINEL",
        "get-master-addr-by-name",
        "mymaster",
    ]);
    assert_eq!(connect(items(&named)[1].text().parse().unwrap()).run("GET k1"), "1");
    assert!(slot_ranges(&mut connect(ports[0])).iter().all(|range| ports.contains(&range.2)));
    eventually("a live node has the key", || redirects_to_primary(&ports));
    expect_keys_once(ports[1], 2);
    for port in &ports {
        assert_eq!(connect(*port).run("FLUSHALL"), "OK");
    }
    assert_eq!(nodes.cluster.redis(live[0]).run("DBSIZE"), "0");
}

#[test]
fn commands_about_nodes_cover_every_partition() {
    let mut nodes = Nodes::start();
    let mut redis = nodes.cluster.redis(1);
    assert_eq!(redis.run("SET a 1;WAIT 2 0;WAITAOF 1 2 0"), "OK, 2, [1 2]");
    let info = redis.run("INFO partitions");
    assert!(
        info.contains("partitions:5") && info.contains("databases=0,slots=4096-8191,"),
        "{info}"
    );
    let transaction = redis.run("MULTI;GET a;INFO keyspace;EXEC");
    assert!(transaction.contains(&format!("db0:keys={},", KEYS + 1)), "{transaction}");

    let target = Cluster::start(&[]);
    let port = target.redis_address(1).port();
    assert_eq!(redis.run(&format!("MIGRATE 127.0.0.1 {port} \"\" 0 30000 KEYS k1 k2 k3")), "OK");
    assert_eq!(redis.run("GET k1;GET k2;GET k3"), "nil, nil, nil");
    assert_eq!(target.redis(1).run("MGET k1 k2 k3"), "[1 2 3]");

    // A client with a cache may use `REVISION` as a barrier.
    assert!(redis.run("REVISION").starts_with("CROSSSLOT"));
    assert_eq!(redis.run("CLIENT TRACKING ON"), "OK");
    redis.call(&["REVISION"]).integer();

    assert_eq!(nodes.cluster.redis(3).run("SAVE"), "OK");
    nodes.cluster.kill_node(3);
    assert_eq!(redis.run("SET a 2;WAIT 1 0;WAITAOF 1 1 0"), "OK, 1, [1 1]");
    // Most of its partitions have had no request since their snapshots.
    nodes.cluster.start_node(3);
    assert_eq!(redis.run("WAIT 2 0;WAITAOF 1 2 0"), "2, [1 2]");
}

#[test]
fn caches_and_subscribers_see_every_partition() {
    let nodes = Nodes::start();
    let mut subscriber = nodes.cluster.redis(2);
    assert_eq!(subscriber.run("CONFIG SET notify-keyspace-events E$"), "OK");
    subscriber.run("SUBSCRIBE __keyevent@0__:append");
    let cache = CachingClient::new(&nodes.cluster.config(), CacheOptions::default());
    let client = KvClient::new(&nodes.cluster.config()).unwrap();
    // One in each partition.
    for number in [2, 3, 0, 1] {
        let key = format!("k{number}");
        assert_eq!(cache.get(&key).unwrap().unwrap(), number.to_string());
        client.append(&key, "!").unwrap();
        cache.sync().unwrap();
        assert_eq!(cache.get(&key).unwrap().unwrap(), format!("{number}!"));
        assert_eq!(subscriber.next(), format!("[message __keyevent@0__:append {key}]"));
    }
    let ids = IdSupply::new(client);
    assert!(ids.next_id().unwrap() < ids.next_id().unwrap());
}

#[test]
fn watchers_continue_through_splits() {
    let cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(1);
    let mut watch = Command::new(KVCTL)
        .args(["-f", cluster.config_file().to_str().unwrap(), "--json", "watch", "--prefix", "w"])
        .args(["--count", &(3 * KEYS).to_string()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut messages = BufReader::new(watch.stderr.take().unwrap()).lines();
    messages.find(|line| line.as_ref().unwrap().contains("watching")).unwrap().unwrap();
    let mut blocked = cluster.redis(2);
    blocked.send(b"CHANGES 0 KEY late BLOCK 0\r\n").unwrap();

    write_keys(&mut redis, "w-first");
    cluster.split("0", "2");
    write_keys(&mut redis, "w-second");
    cluster.split("0", "4");
    write_keys(&mut redis, "w-third");

    let key_of = |line: std::io::Result<String>| {
        serde_json::from_str::<Value>(&line.unwrap()).unwrap()["key"].to_string()
    };
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert_eq!(BTreeSet::from_iter(lines.map(key_of)).len(), 3 * KEYS);
    assert!(watch.wait().unwrap().success());

    assert_eq!(redis.run("SET late 1"), "OK");
    let revision = redis.run("REVISION KEY late");
    assert_eq!(blocked.next(), format!("[{revision} [[{revision} set late 1 nil]]]"));
    // Only the first parent has this change.
    assert!(redis.run("CHANGES 0 KEY w-first0").ends_with("[[1 set w-first0 0 nil]]]"));

    for command in ["REVISION", "REVISION PREFIX w", "CHANGES 0", "CHANGES 0 SLOT 4095-4096"] {
        assert!(redis.run(command).starts_with("CROSSSLOT each partition"), "{command}");
    }
    let partitions = redis.call(&["REVISION", "PARTITIONS"]);
    let firsts = Vec::from_iter(items(&partitions).iter().map(|row| items(row)[0].integer()));
    assert_eq!(firsts, [0, 4096, 8192, 12288]);
    assert_eq!(redis.call(&["REVISION", "SLOT", "4096"]), items(&items(&partitions)[1])[2]);
    let refusal = cluster.kvctl(&["watch", "--from", "1"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("--slots"), "{refusal:?}");
    let resumed = cluster.kvctl_ok(&["watch", "--from", "0", "--slots", "0-4095", "--count", "1"]);
    assert!(resumed.contains("w-first"), "{resumed}");
    assert_eq!(cluster.kvctl_ok(&["list", "w-"]).lines().count(), 3 * KEYS);
}

/// Counts the keyspace events that subscribers get for a write of every key.
fn count_events(cluster: &Cluster, subscribers: &mut [Redis]) -> usize {
    write_keys(&mut cluster.redis(1), "k");
    // A plain message at each node follows the events that the node has applied.
    eventually("all nodes have the writes", || {
        (cluster.redis(1).run("WAIT 2 1000") == "2").then_some(())
    });
    cluster.redis(1).run("PUBLISH end now");
    let count = |subscriber: &mut Redis| {
        std::iter::repeat_with(|| subscriber.next())
            .take_while(|it| it != "[message end now]")
            .count()
    };
    subscribers.iter_mut().map(count).sum()
}

#[test]
fn primaries_of_an_old_map_have_each_key_and_event_once_after_a_node_returns() {
    let mut nodes = Nodes::start();
    let ports = nodes.cluster_ports.clone();
    assert_eq!(nodes.cluster.redis(1).run("CONFIG SET notify-keyspace-events E$"), "OK");
    nodes.cluster.stop_node(3);
    expect_keys_once(ports[0], 2);
    let mut subscribers = [0, 1].map(|at| connect(ports[at]));
    for subscriber in &mut subscribers {
        subscriber.run("SUBSCRIBE __keyevent@0__:set;SUBSCRIBE end");
    }
    nodes.cluster.start_node(3);
    nodes.cluster.wait_for_balance();
    expect_keys_once(ports[0], 3);

    let (mut scanned, mut size, mut in_info) = (BTreeSet::new(), 0, 0);
    for mut primary in [0, 1].map(|at| connect(ports[at])) {
        let keys = scan(&mut primary, "SCAN");
        assert!(keys.iter().all(|key| primary.run(&format!("EXISTS {key}")) == "1"));
        scanned.extend(keys);
        size += primary.call(&["DBSIZE"]).integer() as usize;
        let info = primary.run("INFO keyspace");
        in_info += info.split(['=', ',']).nth(1).map_or(0, |keys| keys.parse().unwrap());
    }
    assert_eq!([scanned.len(), size, in_info], [KEYS; 3]);
    assert_eq!(count_events(&nodes.cluster, &mut subscribers), KEYS);
    let counts = ports.iter().map(|port| connect(*port).run("PUBSUB NUMSUB end"));
    assert_eq!(Vec::from_iter(counts), ["[end 1]", "[end 1]", "[end 0]"]);
}

#[test]
fn change_that_is_sent_to_every_primary_succeeds_at_each_once() {
    let nodes = Nodes::start();
    let at_each = |command: &[&str]| {
        let call = |port: &u16| format!("{:?}", connect(*port).call(command));
        std::thread::scope(|scope| {
            let calls = nodes.cluster_ports.iter().map(|port| scope.spawn(move || call(port)));
            BTreeSet::from_iter(Vec::from_iter(calls).into_iter().map(|it| it.join().unwrap()))
        })
    };
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(nodes.cluster.redis(1).run("ACL SETUSER visitor"), "OK");
    for (command, first, again) in [
        (&["FUNCTION", "LOAD", library], Reply::bulk("shop"), "already exists"),
        (&["FUNCTION", "DELETE", "shop"], Reply::ok(), "not found"),
        (&["ACL", "DELUSER", "visitor"], Reply::Integer(1), "Integer(0)"),
    ] {
        assert_eq!(at_each(command), [format!("{first:?}")].into());
        assert!(at_each(command).iter().all(|reply| reply.contains(again)), "{command:?}");
    }
}

#[test]
fn shard_channel_ends_when_its_slot_moves() {
    let mut nodes = Nodes::start();
    let ports = nodes.cluster_ports.clone();
    nodes.cluster.stop_node(3);
    expect_keys_once(ports[0], 2);
    nodes.cluster.kvctl_ok(&["balance", "pause"]);
    // One is in each quarter of the slots. The node that is not its primary redirects.
    let mut subscribers = ["b", "c", "d", "a"].map(|channel| {
        eventually("one node accepts the subscription", || {
            let mut clients = Vec::from([0, 1].map(|at| connect(ports[at])));
            clients.retain_mut(|it| !it.run(&format!("SSUBSCRIBE {channel}")).starts_with("MOVED"));
            (clients.len() == 1).then(|| (channel, clients.remove(0)))
        })
    });
    nodes.cluster.start_node(3);
    nodes.cluster.kvctl_ok(&["balance", "resume"]);
    let ranges = expect_keys_once(ports[0], 3);
    let quarter = ranges.iter().find(|range| range.2 == ports[2]).unwrap().0 as usize / 4096;
    let (channel, subscriber) = &mut subscribers[quarter];
    assert_eq!(subscriber.next(), format!("[sunsubscribe {channel} 0]"));
    assert_eq!(subscriber.run("PING"), "PONG");
}

#[test]
fn lettuce_finds_a_replica_for_each_shard() {
    let nodes = Nodes::start();
    let mut client = connect(nodes.cluster_ports[0]);
    eventually("only Lettuce sees further names", || {
        let roles = |text: String| ["master", "slave"].map(|role| text.matches(role).count());
        let plain = roles(client.run("CLIENT SETNAME app;CLUSTER NODES"));
        let of_lettuce = client.run("CLIENT SETNAME lettuce#ClusterTopologyRefresh;CLUSTER NODES");
        ([plain, roles(of_lettuce)] == [[3, 0], [3, 3]]).then_some(())
    });
}

#[test]
fn rust_client_reads_several_slots_during_the_first_split() {
    let cluster = Cluster::start(&[]);
    cluster.redis(1).run("MSET a 1 b 2");
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..4 {
            let client = KvClient::new(&cluster.config()).unwrap();
            let read = move || {
                client.execute(vec![vec!["MGET".into(), "a".into(), "b".into()]], true).unwrap()
            };
            let before = read();
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    assert_eq!(read(), before);
                }
            });
        }
        let split = scope.spawn(|| cluster.split("0", "4")).join();
        is_done.store(true, Relaxed);
        split.unwrap();
    });
}
