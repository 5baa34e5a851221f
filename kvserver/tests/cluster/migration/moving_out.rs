//! `kvctl export --to`. The RDB file of the cluster, loaded by another server, is the reference.

use fastrand::Rng;

use super::*;

/// Commands that change parts of large values, or whole keys. `#` is a random number below 3000.
const CHANGES: &str = "\
LPUSH large:list a# b#;RPUSH large:list #;LPOP large:list 3;RPOP large:list 2;LSET large:list # x
LINSERT large:list BEFORE xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx# new;LMOVE large:list list LEFT RIGHT
LREM large:list 1 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx#;SADD large:set #;SPOP large:set;ZPOPMIN large:zset
ZINCRBY large:zset 0.1 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx#;ZADD large:zset 1e-# #;HSET large:hash # #
HDEL large:hash xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx#;EXPIRE large:set 9#0;PERSIST large:set
XADD large:stream * a #;XTRIM large:stream MAXLEN 2400;XDEL large:stream #-5 #-9
XREADGROUP GROUP first c# COUNT 2 STREAMS large:stream >;XACK large:stream first #-9 #-8 #-7
XAUTOCLAIM large:stream second ada 0 #-0 COUNT 2;XGROUP DELCONSUMER large:stream first c#
XADD empty MAXLEN 2 * a #;XREADGROUP GROUP group c STREAMS empty >;XGROUP CREATE stream g# $
SETBIT bits #00 1;APPEND bits #;PFADD dense #;SET key:# # EX 9000;DEL key:# key:#;MOVE key:# 3
RENAME key:# key:#;COPY large:zset copy DB 4 REPLACE;EVAL \"redis.call('RPUSH','set:'..#,#)\" 0";

fn change_at_random(redis: &mut Redis, rng: &mut Rng, count: usize) {
    let templates = Vec::from_iter(CHANGES.split([';', '\n']));
    let mut command = || {
        let mut parts = templates[rng.usize(..templates.len())].split('#');
        let first = parts.next().unwrap().to_owned();
        parts.fold(first, |text, part| format!("{text}{}{part}", rng.u32(..3000)))
    };
    let commands = Vec::from_iter((0..count).map(|_| command()));
    redis.send((commands.join("\r\n") + "\r\n").as_bytes()).unwrap();
    commands.iter().for_each(|_| drop(redis.receive().unwrap()));
}

pub fn start_export(cluster: &Cluster, target: SocketAddr, options: &[&str]) -> Migration {
    let arguments = [&["export", "--to", &*target.to_string()], options].concat().join(" ");
    let mut export = Migration::spawn(cluster, &arguments, None);
    export.expect("exported");
    export.expect("following");
    export
}

/// Waits for a round that began after this call.
fn wait_for_round(redis: &mut Redis, target: &mut RedisServer) {
    for _ in 0..2 {
        let count = redis.run("INCR rounds");
        eventually("the target follows", || {
            (target.client.run("GET rounds") == count).then_some(())
        });
    }
}

/// Adds the state of the groups to the digest, without the times of consumers.
fn content(server: &mut RedisServer) -> String {
    let mut content = server.client.run("DEBUG DIGEST;PEXPIRETIME large:set;FUNCTION LIST");
    for (key, group) in [("large:stream", "first"), ("large:stream", "second"), ("empty", "group")]
    {
        content += &server.client.run(&format!("XINFO GROUPS {key};XPENDING {key} {group}"));
    }
    content
}

#[track_caller]
fn assert_fails(cluster: &Cluster, arguments: &[&str], code: i32, problem: &str) {
    cluster.kvctl_fails(&[&["export", "--switch-over", "--to"], arguments].concat(), code, problem);
}

#[test]
fn target_follows_every_kind_of_change() {
    if !has_redis() {
        return;
    }
    let (cluster, mut target) = (Cluster::single_node(&[]), RedisServer::start());
    let mut redis = cluster.redis(1);
    fill(&mut redis);
    let mut export = start_export(&cluster, target.address, &[]);
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let rng = &mut Rng::with_seed(seed);
    for step in [
        "SWAPDB 3 15",
        "SELECT 4;FLUSHDB;SELECT 0",
        "FUNCTION FLUSH",
        "DEL stream;XADD stream 1-1 another stream",
        "XADD odd 1 a b;XGROUP CREATE odd g 0;XREADGROUP GROUP g c STREAMS odd >",
        "XTRIM odd MAXLEN 0;XSETID odd 0-1;RENAME large:hash moved",
    ] {
        change_at_random(&mut redis, rng, 300);
        redis.run(step);
        wait_for_round(&mut redis, &mut target);
    }
    export.signal(Signal::SIGUSR1);
    export.expect("verified");
    let switched = export.expect("switched");
    assert_eq!(export.exit_code(), Some(0));
    assert_eq!(content(&mut target), content(&mut RedisServer::exported_from(&cluster)));

    for write in ["SET a 1", "EVAL \"redis.call('DEL','bits')\" 0", "BLPOP large:list 0"] {
        assert!(cluster.redis(1).run(write).contains("READONLY"), "{write}");
    }
    assert_eq!(cluster.kvctl(&["put", "a", "1"]).status.code(), Some(2));
    assert_eq!(redis.run(&format!("{};SET a 1", switched["undo"][0].as_str().unwrap())), "OK, OK");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn large_queue_costs_only_its_traffic() {
    if !has_redis() {
        return;
    }
    let (cluster, mut target) = (Cluster::single_node(&[]), RedisServer::start());
    let mut redis = cluster.redis(1);
    redis.call(&["EVAL", "for i = 1, 50000 do redis.call('RPUSH', 'queue', i) end", "0"]);
    let mut export = start_export(&cluster, target.address, &[]);
    target.client.run("CONFIG RESETSTAT");
    redis.run("LPOP queue 100;RPUSH queue a b;LREM queue 1 30000;LINSERT queue AFTER 20000 c");
    wait_for_round(&mut redis, &mut target);
    let stats = target.client.run("INFO stats");
    let received = stats.lines().find_map(|line| line.strip_prefix("total_net_input_bytes:"));
    // The test's own polls count too. The queue has more than 500 kB.
    assert!(received.unwrap().parse::<u64>().unwrap() < 100_000, "{stats}");
    assert_eq!(target.client.run("LRANGE queue 0 -1"), redis.run("LRANGE queue 0 -1"));

    let node = cluster.redis_address(1);
    let writer = thread::spawn(move || write_until_read_only(&[node], "queue", &AtomicU64::new(0)));
    export.signal(Signal::SIGUSR1);
    export.expect("verified");
    writer.join().unwrap();
    assert_eq!(target.client.run("LRANGE queue 0 -1"), redis.run("LRANGE queue 0 -1"));
}

/// Appends numbers to a list at any node, until the cluster is read-only. Returns the acknowledged.
fn write_until_read_only(nodes: &[SocketAddr], key: &str, progress: &AtomicU64) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    let mut numbers = 0_u64..;
    for node in nodes.iter().cycle() {
        let Ok(mut redis) = Redis::connect(*node) else { continue };
        for number in numbers.by_ref() {
            match redis.try_call(&["RPUSH", key, &number.to_string()]) {
                Ok(Reply::Integer(_)) => acknowledged.push(number),
                Ok(Reply::Error(text)) if text.starts_with("READONLY") => return acknowledged,
                _ => break,
            }
            progress.fetch_add(1, Relaxed);
            thread::sleep(Duration::from_millis(1));
        }
    }
    unreachable!("the cycle has no end")
}

#[test]
#[ignore = "long: `make test-long`"]
fn export_under_load_loses_nothing_through_failovers_and_reconnection() {
    if !has_redis() {
        return;
    }
    let (mut cluster, mut target) = (Cluster::start_with_all_features(), RedisServer::start());
    fill(&mut cluster.redis(1));
    let nodes = [1, 2, 3].map(|id| cluster.redis_address(id));
    let progress = Arc::new(AtomicU64::new(0));
    let counter = progress.clone();
    let writer = thread::spawn(move || write_until_read_only(&nodes, "log", &counter));
    let mut export = start_export(&cluster, target.address, &[]);
    let wait_for_writes = |target: &mut RedisServer| {
        let goal = progress.load(Relaxed) as i64 + 50;
        let length = |target: &mut RedisServer| target.client.call(&["LLEN", "log"]).integer();
        eventually("the target follows", || (length(target) > goal).then_some(()));
    };
    // One of them leads, and one serves the export.
    for id in 1..=3 {
        cluster.kill_node(id);
        wait_for_writes(&mut target);
        cluster.start_node(id);
    }
    assert_eq!(target.client.run("CLIENT KILL TYPE normal"), "1");
    wait_for_writes(&mut target);

    writeln!(export.process.0.stdin.as_ref().unwrap(), "switch").unwrap();
    // It has resumed each time, without another copy.
    export.expect_after_following("verified");
    export.expect("switched");
    assert_eq!(export.exit_code(), Some(0));
    let log = target.client.run("LRANGE log 0 -1");
    let mut moved =
        log.trim_matches(['[', ']']).split(' ').map(|text| text.parse::<u64>().unwrap());
    for number in writer.join().unwrap() {
        assert!(moved.any(|moved| moved == number), "{number} is lost");
    }
    assert_eq!(content(&mut target), content(&mut RedisServer::exported_from(&cluster)));
}

#[test]
#[ignore = "long: `make test-long`"]
fn lagging_export_keeps_extended_keys_and_copies_again_beyond_the_feed() {
    if !has_redis() {
        return;
    }
    let cluster = Cluster::single_node(&["watch_history_bytes=65536"]);
    let (mut redis, mut target) = (cluster.redis(1), RedisServer::start());
    fill(&mut redis);
    let mut export = start_export(&cluster, target.address, &[]);
    // To the cluster this looks like an expiry at a target whose clock is ahead.
    target.client.run("DEL large:hash");
    redis.run("HSET large:hash one more");
    export.expect("following");
    assert_eq!(target.client.run("HLEN large:hash"), "2501");

    export.signal(Signal::SIGSTOP);
    target.client.run("CLIENT KILL TYPE normal");
    redis.run("DEL large:set");
    (0..100).for_each(|_| drop(redis.call(&["SET", "filler", &"x".repeat(2000)])));
    export.signal(Signal::SIGCONT);
    export.expect("exported");
    export.signal(Signal::SIGINT);
    assert_eq!(export.exit_code(), Some(2));
    assert_eq!(content(&mut target), content(&mut RedisServer::exported_from(&cluster)));
    assert_eq!(redis.run("SET writable 1"), "OK");
}

#[test]
fn difference_at_the_target_prevents_the_switch_over() {
    if !has_redis() {
        return;
    }
    let (cluster, mut target) = (Cluster::single_node(&[]), RedisServer::start());
    let mut redis = cluster.redis(1);
    redis.run("RPUSH list a b;SET text a EX 9000;XADD s 1 a b;XGROUP CREATE s g 0");
    for damage in ["LSET list 1 c", "DEL list", "PERSIST text", "XGROUP SETID s g 1", "SET more 1"]
    {
        let export = start_export(&cluster, target.address, &["--flush"]);
        target.client.run(damage);
        export.signal(Signal::SIGUSR1);
        assert_eq!(export.exit_code(), Some(2), "{damage}");
        assert_eq!(redis.run("SET writable 1"), "OK");
    }
}

#[test]
fn target_that_cannot_hold_the_data_is_named() {
    if !has_redis() {
        return;
    }
    let (cluster, mut target) = (Cluster::single_node(&[]), RedisServer::start());
    let (mut redis, address) = (cluster.redis(1), &*target.address.to_string());
    redis.run("DEBUG POPULATE 500 key 10000");
    target.client.run("SELECT 5;SET own 1");
    assert_fails(&cluster, &[address], 1, "--flush");
    assert_eq!(target.client.run("GET own"), "1");
    assert_fails(&cluster, &[&cluster.redis_address(1).to_string(), "--flush"], 1, "this cluster");

    for (policy, problem) in [("noeviction", "OOM"), ("allkeys-lru", "evicted")] {
        target.client.run(&format!("CONFIG SET maxmemory 5mb maxmemory-policy {policy}"));
        assert_fails(&cluster, &[address, "--flush"], 2, problem);
    }
    target.client.run("CONFIG SET maxmemory 0");
    redis.run("HSET hash a 1;HEXPIRE hash 9000 FIELDS 1 a");
    assert_fails(&cluster, &[address, "--flush"], 2, "Redis 7.4 or Valkey 9");
    assert_eq!(redis.run("SET writable 1"), "OK");
}

#[test]
fn target_that_is_loading_does_not_count_as_empty() {
    let cluster = Cluster::single_node(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // As a Redis that loads its first key, for a user who may only run `INFO`.
    let target = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 256];
        while let Ok(bytes @ 1..) = std::io::Read::read(&mut stream, &mut request) {
            let is_info = request[..bytes].ends_with(b"INFO\r\n");
            let reply = if is_info { "$9\r\nloading:1\r\n" } else { "-NOPERM no\r\n" };
            stream.write_all(reply.as_bytes()).unwrap();
        }
    });
    assert_fails(&cluster, &[&address], 2, "loading its data");
    target.join().unwrap();
}

#[test]
fn cluster_with_old_members_gives_a_file_and_refuses_a_live_export() {
    if !has_redis() {
        return;
    }
    let (cluster, target) = (Cluster::start(&["feature_level_max=5"]), RedisServer::start());
    assert_fails(&cluster, &[&target.address.to_string()], 2, "upgrade all members");
    let mut redis = cluster.redis(1);
    assert!(redis.run("CONFIG SET READ-ONLY yes").starts_with("ERR"));
    assert_eq!(redis.run("SET writable 1"), "OK");
    redis.send(b"SYNC\r\n").unwrap();
    assert!(redis.rest().contains("writable"));
}
