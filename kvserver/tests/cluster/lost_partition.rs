//! A partition without a leader fails only the requests that need it.

use std::ops::Range;

use bytes::Bytes;
use nix::sys::signal::Signal;
use serde_json::Value;
use squall_client::{KvClient, Reply};

use crate::blocking::block;
use crate::harness::{Cluster, Redis, eventually, free_ports, http_get};

/// Three nodes, on which each of the four partitions of database 0 has one replica.
fn start() -> (Cluster, Vec<u16>) {
    let (mut cluster, ports) = (Cluster::prepare(&[]), free_ports(3));
    let lines = (0..).zip(&ports).map(|(index, port)| format!("node{index}clusterport={port}"));
    let lines = Vec::from_iter(lines);
    let settings = ["partitions=4", "leader_wait_timeout_ms=3000"];
    let all = Vec::from_iter(lines.iter().map(String::as_str).chain(settings));
    cluster.write_config("127.0.0.1", &all);
    cluster.start_all();
    cluster.kvctl_ok(&["database", "set", "0", "--replicas", "1"]);
    cluster.wait_for_balance();
    cluster.kvctl_ok(&["balance", "pause"]);
    (cluster, ports)
}

fn node_of(cluster: &Cluster, key: &str) -> u64 {
    let place = cluster.kvctl_ok(&["partition", "where", key, "--json"]);
    serde_json::from_str::<Value>(&place).unwrap()["leader"].as_u64().unwrap()
}

#[test]
fn nodes_serve_all_other_partitions_and_stay_ready() {
    let (mut cluster, cluster_ports) = start();
    // `b` is in the first partition, which also gets the commands without keys.
    let dead = node_of(&cluster, "b");
    let key = key_elsewhere(&cluster);
    let id = cluster.others(dead)[0];
    let mut worker = block(&cluster, id, &format!("BLPOP {{{key}}}jobs 0"));
    let mut stranded = block(&cluster, id, "BLPOP {b}jobs 0");
    let mut subscriber = cluster.redis(id);
    subscriber.run("SUBSCRIBE news");
    cluster.kill_node(dead);
    eventually("a client of the lost partition is sent away", || {
        cluster
            .redis(id)
            .try_call(&["GET", "b"])
            .unwrap()
            .text()
            .starts_with("CLUSTERDOWN")
            .then_some(())
    });
    let mut in_cluster_mode =
        Redis::connect(([127, 0, 0, 1], cluster_ports[id as usize - 1]).into()).unwrap();
    eventually("the partition counts as lost", || {
        let info = in_cluster_mode.run("CLUSTER INFO");
        (info.starts_with("cluster_state:ok") && !info.contains("slots_fail:0")).then_some(())
    });
    assert!(in_cluster_mode.run("CLUSTER SLOTS").starts_with("[[0 "));
    // This takes as long as the node waits before it would disconnect its clients.
    assert!(cluster.redis(id).run("GET b").starts_with("CLUSTERDOWN"));

    let mut redis = cluster.redis(id);
    assert_eq!(http_get(cluster.admin_address(id), "/readyz").unwrap().0, 200);
    assert_eq!(redis.run("PING;PUBLISH news 1"), "PONG, 1");
    assert!(redis.run("ROLE").starts_with("[master"));
    assert_eq!(subscriber.next(), "[message news 1]");
    assert_eq!(cluster.redis(id).run("SUBSCRIBE more"), "[subscribe more 1]");
    assert_eq!(redis.run(&format!("RPUSH {{{key}}}jobs 1;WAITAOF 1 0 0")), "1, [1 0]");
    assert_eq!(worker.next(), format!("[{{{key}}}jobs 1]"));
    assert_eq!(redis.run("CONFIG GET maxmemory"), "[maxmemory 0]");

    assert!(stranded.try_call(&["PING"]).is_err());
    assert!(redis.run("TIME").starts_with('['));
    assert_eq!(redis.run("FUNCTION LIST;MULTI;PUBLISH other 1;EXEC"), "[], OK, QUEUED, [0]");
    let undeclared = format!("return redis.call('incr', '{{{key}}}count')");
    assert_eq!(redis.call(&["EVAL", &undeclared, "0"]).integer(), 1);
    cluster.kvctl_ok(&["put", &format!("{{{key}}}put"), "1"]);

    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert!(redis.run(&format!("EVALSHA {digest} 1 {key}")).starts_with("NOSCRIPT"));
    assert_eq!(redis.run(&format!("SCRIPT EXISTS {digest}")), "[0]");
    assert_eq!(redis.run("SCRIPT LOAD 'return 1'"), digest);
    assert_eq!(redis.run(&format!("EVALSHA {digest} 1 {key}")), "1");

    let mut invalidations = cluster.redis(id);
    let target = invalidations.run("CLIENT ID");
    invalidations.run("SUBSCRIBE __redis__:invalidate");
    assert_eq!(redis.run(&format!("CLIENT TRACKING ON REDIRECT {target};GET {key}")), "OK, nil");
    // A node that distrusted itself would invalidate all keys meanwhile.
    assert!(cluster.redis(id).run("GET b").starts_with("CLUSTERDOWN"));
    assert_eq!(cluster.redis(id).run(&format!("SET {key} 1")), "OK");
    assert_eq!(invalidations.next(), format!("[message __redis__:invalidate [{key}]]"));
}

/// Returns a key that is not at the node of `b`.
fn key_elsewhere(cluster: &Cluster) -> &'static str {
    let of_b = node_of(cluster, "b");
    ["a", "c", "d"].into_iter().find(|key| node_of(cluster, key) != of_b).unwrap()
}

#[test]
fn small_partition_keeps_its_keys_while_the_large_one_is_lost_or_frozen() {
    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let (cluster, _) = start();
        let key = key_elsewhere(&cluster);
        let mut redis = cluster.redis(node_of(&cluster, key));
        let set = |redis: &mut Redis, tag: &str, numbers: Range<u32>| {
            for number in numbers {
                assert_eq!(redis.run(&format!("SETRANGE {{{tag}}}{number} 1000 x")), "1001");
            }
        };
        set(&mut redis, "b", 0..2000);
        set(&mut redis, key, 0..20);
        let used_bytes = eventually("the node knows the size of both", || {
            let info = redis.run("INFO memory");
            let line = info.lines().find_map(|line| line.strip_prefix("used_memory:"))?;
            line.parse::<u64>().ok().filter(|bytes| *bytes > 2_050_000)
        });
        let limit = used_bytes + 10_000;
        redis.run(&format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
        cluster.signal(node_of(&cluster, "b"), signal);

        let names = String::from_iter((0..600).map(|number| format!(" {{{key}}}{number}")));
        let count =
            |redis: &mut Redis| redis.run(&format!("EXISTS{names}")).parse::<u32>().unwrap();
        set(&mut redis, key, 20..60);
        assert_eq!(count(&mut redis), 60, "{signal}");
        // Beyond the tolerance, the partition has to make room itself.
        set(&mut redis, key, 60..600);
        assert!((60..300).contains(&count(&mut redis)), "{signal}");
    }
}

#[test]
fn wait_ignores_a_lost_partition_of_writes_before_an_earlier_wait() {
    let (mut cluster, _) = start();
    let key = key_elsewhere(&cluster);
    let mut redis = cluster.redis(node_of(&cluster, key));
    assert_eq!(redis.run("SET b 1;WAITAOF 1 0 0"), "OK, [1 0]");
    cluster.kill_node(node_of(&cluster, "b"));
    assert_eq!(redis.run(&format!("RPUSH {key} 1;WAITAOF 1 0 0")), "1, [1 0]");
}

/// Returns the replies to a batch that loads a library and then runs `command`.
fn load_library_before(client: &KvClient, command: &str) -> Vec<Reply> {
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    let words = |words: Vec<&str>| Vec::from_iter(words.iter().map(|it| it.to_string().into()));
    let batch: [Vec<Bytes>; 2] =
        [vec!["FUNCTION", "LOAD", library], command.split(' ').collect()].map(words);
    client.execute(batch.into(), false).unwrap()
}

#[test]
fn batch_loads_its_library_once_if_the_partition_lacks_the_session() {
    let (mut cluster, _) = start();
    let (dead, key) = (node_of(&cluster, "b"), key_elsewhere(&cluster));
    cluster.kill_node(dead);
    for id in cluster.others(dead) {
        assert!(cluster.redis(id).run("GET b").starts_with("CLUSTERDOWN"));
    }
    let client = KvClient::new(&cluster.config()).unwrap();
    client.put(key, "1").unwrap();
    cluster.start_node(dead);
    eventually("the partition is back", || client.get("b").ok());

    assert_eq!(load_library_before(&client, "SET b 2"), [Reply::bulk("shop"), Reply::OK]);
}

#[test]
fn batch_gets_the_reply_to_its_library_if_the_partition_refuses_the_rest() {
    let cluster = Cluster::start(&["partitions=4", "feature_level_max=6"]);
    let client = KvClient::new(&cluster.config()).unwrap();
    let replies = load_library_before(&client, "JSON.SET b $ 1");
    let [library, Reply::Error(refusal)] = &replies[..] else { panic!("{replies:?}") };
    assert_eq!(*library, Reply::bulk("shop"));
    assert!(refusal.contains("feature level 7"), "{refusal}");
}

#[test]
fn requests_that_wait_for_a_stuck_partition_hold_up_no_other() {
    let cluster = Cluster::start(&["partitions=4"]);
    let mut redis = cluster.redis(1);
    let settings = "CONFIG SET busy-reply-threshold 600000 script-steps-max 1000000000000";
    assert_eq!(redis.run(settings), "OK");
    cluster.wait_for_balance();
    let mut script = cluster.redis(node_of(&cluster, "b"));
    script.send(b"EVAL 'while true do end' 1 b\r\n").unwrap();
    let mut waiting = Vec::new();
    // More than a partition has calls on a shared connection, and in bundles of their own.
    for round in 1..=40 {
        for id in cluster.ids() {
            waiting.push(cluster.redis(id));
            waiting.last_mut().unwrap().send(b"INCR b\r\n").unwrap();
            let count = 3 * (round - 1) + id;
            assert_eq!(cluster.redis(id).run("INCR a;GET a"), format!("{count}, {count}"));
        }
    }
    assert_eq!(cluster.redis(node_of(&cluster, "b")).run("SCRIPT KILL"), "OK");
    assert!(script.next().contains("killed"));
    let mut counts = Vec::from_iter(waiting.iter_mut().map(|it| it.receive().unwrap().integer()));
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=120));
}

#[test]
fn endless_script_holds_up_only_its_own_partition() {
    let cluster = Cluster::start(&["partitions=4"]);
    let mut redis = cluster.redis(1);
    let settings = "CONFIG SET busy-reply-threshold 100 script-steps-max 1000000000000";
    assert_eq!(redis.run(&format!("{settings};ACL SETUSER app on nopass ~* +@all")), "OK, OK");
    // Every node has a replica of each partition, and `a` to `d` are in four different ones.
    for (busy, other) in [("b", "a"), ("a", "b")] {
        let mut script = cluster.redis(1);
        script.send(format!("EVAL 'while true do end' 1 {busy}\r\n").as_bytes()).unwrap();
        eventually("the script's partition refuses commands", || {
            redis.run(&format!("GET {busy}")).starts_with("BUSY").then_some(())
        });
        let mut app = cluster.redis(1);
        assert_eq!(app.run(&format!("AUTH app x;PING;SET {other} 1")), "OK, PONG, OK");
        for id in cluster.ids() {
            eventually("the node is ready", || {
                (http_get(cluster.admin_address(id), "/readyz").ok()?.0 == 200).then_some(())
            });
        }
        assert_eq!(redis.run("SCRIPT KILL"), "OK");
        assert!(script.next().contains("killed"));
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn node_that_is_cut_off_is_unready_although_it_leads_a_partition() {
    let (mut cluster, _) = start();
    let id = node_of(&cluster, "b");
    cluster.others(id).into_iter().for_each(|other| cluster.kill_node(other));
    eventually("the node fails its checks", || {
        let is_unready = http_get(cluster.admin_address(id), "/readyz").unwrap().0 == 503;
        (is_unready && cluster.redis(id).run("PING").starts_with("CLUSTERDOWN")).then_some(())
    });
    assert_eq!(cluster.redis(id).run("SET b 1"), "OK");
}

#[test]
fn locks_wait_for_a_lost_home_unless_the_operator_drops_them() {
    let (mut cluster, _) = start();
    let (home, key) = (node_of(&cluster, "b"), key_elsewhere(&cluster));
    let other = node_of(&cluster, key);
    let mut redis = cluster.redis(other);
    assert_eq!(redis.run(&format!("MSET b old {key} old")), "OK");
    // The node of the client locks its own partition, and dies before the home responds.
    cluster.signal(home, Signal::SIGSTOP);
    redis.send(format!("MSET b new {key} new\r\n").as_bytes()).unwrap();
    eventually("the key is locked", || cluster.metric(other, "squall_locks").filter(|n| *n > 0.0));
    cluster.kill_node(other);
    cluster.kill_node(home);
    cluster.start_node(other);

    let is_listed = |arguments: &[&str]| {
        let output = cluster.kvctl(arguments);
        String::from_utf8_lossy(&output.stdout).contains(&format!(": \"{key}\"")).then_some(())
    };
    eventually("the lock is stranded", || is_listed(&["partition", "unlock"]));
    is_listed(&["doctor"]).unwrap();
    assert_eq!(cluster.redis(other).run(&format!("SET {{{key}}}2 free")), "OK");
    assert!(cluster.redis(other).run(&format!("GET {key}")).starts_with("CLUSTERDOWN"));
    is_listed(&["partition", "unlock", "--force"]).unwrap();
    assert!(cluster.redis(other).run("FLUSHDB").starts_with("CLUSTERDOWN"));
    assert_eq!(cluster.redis(other).run(&format!("GET {key}")), "old");
}
