//! The limits on memory count all that clients can store, and freed memory returns.

use crate::harness::{Cluster, Redis, Reply, eventually};

const LIMIT: &str = "memory_bytes_max=2000000";

fn start_one(settings: &[&str]) -> (Cluster, Redis) {
    let cluster = Cluster::single_node(settings);
    let redis = cluster.redis(1);
    (cluster, redis)
}

/// Repeats a command with new names of 300 KB in the place of `%`. Counts until it gets `OOM`.
#[track_caller]
fn accepted(redis: &mut Redis, words: &[&str]) -> usize {
    let is_refused = |number: &usize| {
        let name = format!("{}{number}", "x".repeat(300_000));
        let words = Vec::from_iter(words.iter().map(|word| word.replace('%', &name)));
        let Reply::Error(error) = redis.call(&words) else { return false };
        assert!(error.starts_with("OOM"), "{error}");
        true
    };
    (0..30).find(is_refused).expect("the limit holds")
}

#[test]
fn names_scripts_and_functions_count_against_the_limit() {
    let (_cluster, mut redis) = start_one(&[LIMIT]);
    let library = "#!lua name=a\nredis.register_function{function_name = 'f', \
                   callback = function() end, description = ('x'):rep(3e6)}";
    let reset = |redis: &mut Redis| {
        redis.run("FLUSHALL;SCRIPT FLUSH");
        redis.run("XADD jobs 1 a b;XGROUP CREATE jobs group 0");
        redis.run("XREADGROUP GROUP group worker STREAMS jobs >");
    };
    for (words, expected) in [
        (&["XGROUP", "CREATE", "jobs", "%", "0"][..], 7),
        (&["XGROUP", "CREATECONSUMER", "jobs", "group", "%"], 7),
        (&["SCRIPT", "LOAD", "return '%'"], 7),
        // These continue to twice the limit and 1 MiB.
        (&["XREADGROUP", "GROUP", "group", "%", "STREAMS", "jobs", "0"], 16),
        (&["XAUTOCLAIM", "jobs", "group", "%", "0", "0"], 14),
    ] {
        reset(&mut redis);
        assert_eq!(accepted(&mut redis, words), expected, "{words:?}");
        assert!(redis.run("SET a 1").starts_with("OOM"));
    }
    // A worker can still start, and drain the queue.
    assert_eq!(redis.run("SCRIPT LOAD return").len(), 40);
    assert_eq!(redis.run("XCLAIM jobs group new 0 1 JUSTID;XACK jobs group 1"), "[1-0], 1");
    reset(&mut redis);
    assert_eq!(redis.call(&["FUNCTION", "LOAD", library]), Reply::bulk("a"));
    assert!(redis.run("SET a 1").starts_with("OOM"));
    assert_eq!(redis.run("FUNCTION FLUSH"), "OK");
    eventually("there is room", || (redis.run("SET a 1") == "OK").then_some(()));
}

#[test]
fn one_request_cannot_grow_the_store_far_beyond_its_limit() {
    let cluster = Cluster::start(&[LIMIT]);
    cluster.wait_for_all_features();
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    let writes = Vec::from_iter((0..40).map(|key| format!("SETRANGE {key} 500000 x"))).join(";");
    let script = r#"EVAL "for key = 1, 40 do redis.call('SETRANGE', key, 500000, 'x') end" 0"#;
    for request in [&writes, &format!("MULTI;{writes};EXEC"), script] {
        assert!(redis.run(request).contains("OOM"));
        let keys = redis.call(&["DBSIZE"]).integer();
        assert!((4..=14).contains(&keys), "{keys} keys after {request}");
        redis.run("FLUSHALL");
        eventually("there is room", || (redis.run("MSETNX 0 0") == "1").then_some(()));
    }
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn pipeline_with_large_replies_runs_each_write_once_and_in_order() {
    let (_cluster, mut redis) = start_one(&[]);
    redis.run("SETRANGE large 999999 x");
    let script = ["EVAL", "return redis.call('INCR', 'count')", "0"];
    for write in [&["INCR", "count"][..], &script] {
        redis.run("DEL count");
        let pair = [write, &["GETRANGE", "large", "0", "-1"]];
        let pair = pair.map(|words| Vec::from_iter(words.iter().map(|word| word.to_string())));
        let replies = redis.pipeline(&vec![pair; 20].concat()).unwrap();
        for (count, pair) in (1..).zip(replies.chunks(2)) {
            assert_eq!((pair[0].integer(), pair[1].text().len()), (count, 1_000_000));
        }
    }
}

#[test]
fn limit_of_a_user_holds_in_transactions_and_for_names_and_scripts() {
    let (cluster, mut operator) = start_one(&[]);
    operator.run("ACL SETUSER app on nopass +@all ~app:* memory=1mb");
    let mut app = cluster.redis(1);
    assert_eq!(app.run("AUTH app x"), "OK");
    let writes = String::from_iter((0..40).map(|key| format!("SETRANGE app:{key} 500000 x;")));
    assert!(app.run(&format!("MULTI;{writes}EXEC")).contains("OOM user 'app'"));
    assert_eq!(operator.run("DBSIZE;FLUSHALL"), "5, OK");

    app.run("MULTI;SET app:small 1");
    app.call(&["SET", "app:large", &"x".repeat(3 << 20)]);
    assert!(app.run("EXEC").starts_with("OOM user 'app'"));
    assert_eq!(operator.run("DBSIZE"), "0", "it is refused as a whole");

    assert_eq!(accepted(&mut app, &["SCRIPT", "LOAD", "return '%'"]), 3);
    app.run("XGROUP CREATE app:jobs group 0 MKSTREAM");
    let read = ["XREADGROUP", "GROUP", "group", "%", "STREAMS", "app:jobs", "0"];
    assert_eq!(accepted(&mut app, &read), 6);
    app.run("FLUSHALL;SADD app:set 1");
    app.run(&format!("RPUSH app:list{}", " 1".repeat(30)));
    assert_eq!(accepted(&mut app, &["BLMOVE", "app:list", "app:%", "LEFT", "LEFT", "1"]), 3);
}

#[test]
fn absent_keys_do_not_count_as_uses() {
    let (_cluster, mut redis) = start_one(&[]);
    redis.run("CONFIG SET maxmemory-policy allkeys-lfu;SADD idle 1;SADD asked 1");
    let absent = Vec::from_iter((0..20_000).map(|key| format!("absent:{key}")));
    let frequency = |redis: &mut Redis, key| redis.call(&["OBJECT", "FREQ", key]).integer();
    let before = frequency(&mut redis, "idle");
    for name in ["MGET", "DEL", "TOUCH"].repeat(4) {
        redis.call(&[&[name.to_owned()], &absent[..]].concat());
    }
    assert_eq!(frequency(&mut redis, "idle"), before);
    // An absent member is a use of its key.
    redis.run(&["SISMEMBER asked 2"; 300].join(";"));
    assert!(frequency(&mut redis, "asked") > before);
}

#[test]
#[ignore = "long: `make test-long`"]
fn memory_of_deleted_keys_returns_without_a_snapshot() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["watch_history_bytes=65536"]);
    // On a busy machine the watchdog would load the debug symbols, which take as much as the data.
    cluster.start_node_under(1, &["env", "SQUALL_WATCHDOG_MS=0"]);
    cluster.wait_for_leader();
    let mut redis = cluster.redis(1);
    let resident_mib = |redis: &mut Redis| {
        let info = redis.run("INFO memory");
        let bytes = info.lines().find_map(|line| line.strip_prefix("used_memory_rss:"));
        bytes.unwrap().parse::<u64>().unwrap() >> 20
    };
    let empty = resident_mib(&mut redis);
    // The last key keeps the end of the heap in use.
    redis.run("DEBUG POPULATE 20000 key 4000;SELECT 1;DEBUG POPULATE 100 other 4000;SELECT 0");
    assert!(resident_mib(&mut redis) > empty + 70);
    let keys = (0..20_000).map(|number| format!("key:{number}"));
    assert_eq!(
        redis.call(&Vec::from_iter(["DEL".to_owned()].into_iter().chain(keys))).integer(),
        20_000
    );
    eventually("the memory returns", || (resident_mib(&mut redis) < empty + 25).then_some(()));
}

/// Counts the heaps of glibc beside the first. Each begins at a multiple of its size, and its
/// unused end is a mapping without access.
fn further_heaps(process_id: i32) -> usize {
    const HEAP_BYTES: u64 = 64 << 20;
    let maps = std::fs::read_to_string(format!("/proc/{process_id}/maps")).unwrap();
    let mappings = Vec::from_iter(maps.lines().map(|line| {
        let mut fields = line.split([' ', '-']).map(|field| u64::from_str_radix(field, 16));
        (fields.next().unwrap().unwrap(), fields.next().unwrap().unwrap(), line.contains(" ---p "))
    }));
    let is_heap = |pair: &&[(u64, u64, bool)]| {
        let ((start, ..), (_, end, is_unused)) = (pair[0], pair[1]);
        start % HEAP_BYTES == 0 && end == start + HEAP_BYTES && is_unused
    };
    mappings.windows(2).filter(is_heap).count()
}

#[test]
fn many_clients_share_two_heaps_for_each_core() {
    let (cluster, _) = start_one(&[]);
    let mut clients = Vec::from_iter((0..100).map(|_| cluster.redis(1)));
    let value = "x".repeat(10_000);
    clients.iter_mut().for_each(|it| assert_eq!(it.call(&["SET", "a", &value]), Reply::ok()));
    let cores = std::thread::available_parallelism().unwrap().get();
    let heaps = 1 + further_heaps(cluster.pid(1).as_raw());
    assert!((2..=2 * cores).contains(&heaps), "{heaps} heaps");
}
