//! JSON documents and Bloom filters in a cluster. The replies of their commands are in
//! `transcripts/store/`.

use crate::harness::Cluster;

/// Both values are too large to be packed, and the filter exceeds one piece of an import.
const FILL: &str = "redis.call('JSON.SET', 'doc', '$', '{}') \
    redis.call('BF.RESERVE', 'filter', 0.001, 500, 'EXPANSION', 400) \
    for i = 1, 900 do \
      redis.call('JSON.SET', 'doc', '$.m' .. 901 - i, '[' .. i .. ',0.1,\"\\\\u4e2d\"]') \
      redis.call('BF.ADD', 'filter', i) \
    end";
const DIGEST: &str = "DEBUG DIGEST-VALUE doc filter small; PEXPIRETIME doc; BF.CARD filter";

fn stored(name: &str) -> String {
    format!("{}/tests/stored/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn both_types_survive_a_snapshot_a_restart_and_an_rdb_file() {
    let mut cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("BF.ADD small a; JSON.SET small2 $ 1"), "1, OK");
    redis.call(&["EVAL", FILL, "0"]);
    let changes = "SAVE; JSON.DEL doc $.m5; PEXPIREAT doc 4102444800000; BF.ADD filter late";
    assert_eq!(redis.run(changes), "OK, 1, 1, 1");
    let expected = redis.run(DIGEST);

    cluster.kill_all();
    cluster.start_all();
    cluster.wait_until_replicas_agree();
    assert_eq!(cluster.redis(2).run(DIGEST), expected);
    assert!(cluster.kvctl_ok(&["get", "doc"]).starts_with(r#"{"m900":[1,0.1,"中"],"m899":"#));
    assert_eq!(
        cluster.kvctl_ok(&["get", "small2", "--json"]),
        "{\"key\":\"small2\",\"value\":1}\n"
    );

    let file = cluster.config_file().with_file_name("dump.rdb");
    let file = file.to_str().unwrap();
    let refused = cluster.kvctl(&["export", file, "--valkey"]);
    let cause = format!("cannot export to {file}: Valkey's Bloom filters have other hashes");
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&cause), "{refused:?}");
    assert!(!std::fs::exists(file).unwrap());
    assert!(cluster.kvctl_ok(&["export", file, "--json"]).contains("2 Bloom filters"));
    cluster.kvctl_ok(&["import", file, "--flush"]);
    assert_eq!(cluster.redis(3).run(DIGEST), expected);
}

fn restore_document(text: &str) -> String {
    let document = squall_rdb::ModuleValue::Document(text.to_owned().into());
    let payload = squall_rdb::Encoder::of_module(document).take_payload();
    format!("RESTORE k 0 \"{}\"", payload.escape_ascii().to_string().replace(';', "\\x3b"))
}

/// Redis 8.8 and Valkey 9.1 have written these files, with their modules.
#[test]
fn files_of_redis_and_valkey_import_or_say_what_cannot() {
    const TEXT: &str =
        r#"{"z":[1,-2,300],"f":[1.5,0.1],"h":[0.5],"s":"é\n","u":18446744073709551615,"e":{}}"#;
    let cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(2);
    cluster.kvctl_ok(&["import", &stored("redis-8.8-modules.rdb")]);
    assert_eq!(redis.run("JSON.GET doc; PEXPIRETIME doc"), format!("{TEXT}, 4102444800000"));
    assert_eq!(
        redis.run("BF.MEXISTS filter a b c d e; BF.INFO filter FILTERS"),
        "[1 1 1 1 0], [2]"
    );

    let file = stored("valkey-9.1-modules.rdb");
    let refused = cluster.kvctl(&["import", &file, "--flush"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot be carried over"));
    assert_eq!(redis.run("DBSIZE"), "2");
    cluster.kvctl_ok(&["import", &file, "--flush", "--skip-modules"]);
    assert_eq!(redis.run("JSON.GET doc; DBSIZE"), format!("{TEXT}, 1"));

    // Valkey's documents may nest deeper.
    let deep = ["[".repeat(128), "]".repeat(128)].concat();
    assert!(redis.run(&restore_document(&deep)).contains("recursion limit exceeded"));
}

#[test]
fn divided_database_replies_as_a_whole_one() {
    let cluster = Cluster::start(&["partitions=4"]);
    cluster.wait_for_all_features();
    let (divided, whole) = (&mut cluster.redis(2), &mut cluster.redis(3));
    whole.run("SELECT 1");
    for lines in [
        "JSON.MSET a $ {} b $ [1] c $ {} d $ 1 a $ '{\"x\":1}';SET e 1;JSON.MGET d c e none b a $",
        "JSON.MSET a $.x 2 b $[0] 2 c $.x { d $ 2;JSON.MSET a $.x 2 b $[5] 2;JSON.MGET a b c d .",
        "JSON.MSET a $.x 3 e $ 1;JSON.MSET a $.x 3 none $.x 1;JSON.MGET a b c d $..x",
        "MULTI;JSON.SET f $ {};JSON.MSET f $.x 1 a $.y 1;BF.ADD g 1;JSON.MGET a f .;EXEC",
        "RENAME g b;COPY b c REPLACE;BF.MEXISTS c 1 2;RENAME a d;JSON.GET d",
        "EVAL \"redis.call('BF.ADD','c',2) return redis.call('JSON.NUMINCRBY','d','x',1)\" 0",
        "BF.CARD c;BF.CARD b;JSON.MGET d f x",
    ] {
        assert_eq!(divided.run(lines), whole.run(lines), "{lines}");
    }
    assert!(cluster.metric(2, "squall_cross_partition_writes_total") > Some(3.0));
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn both_types_need_feature_level_7() {
    let cluster = Cluster::start(&["feature_level_max=6"]);
    let mut redis = cluster.redis(1);
    for line in ["JSON.SET k $ 1", "BF.ADD k a"] {
        let reply = redis.run(line);
        assert!(reply.contains("feature level 7"), "{line}: {reply}");
    }
    // An earlier release fails these entries, so a later one must, too.
    for rule in ["+@json", "-@bloom", "+json.get", "+bf.add|x"] {
        assert!(redis.run(&format!("ACL SETUSER u {rule}")).contains("Unknown command"), "{rule}");
    }
    assert!(redis.run("EVAL \"return redis.call('BF.ADD','k',1)\" 0").contains("Unknown Redis"));
    assert_eq!(redis.run(&restore_document("1")), "ERR Bad data format");
    assert_eq!(redis.run("MODULE LIST"), "[]");
    let refused = cluster.kvctl(&["import", &stored("redis-8.8-modules.rdb")]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("feature level 7"));
}

#[test]
fn both_types_have_events_categories_and_a_memory_limit() {
    let cluster = Cluster::start_with_all_features();
    let (mut redis, mut subscriber) = (cluster.redis(1), cluster.redis(2));
    subscriber.run("SUBSCRIBE __keyspace@0__:k");
    redis.run("CONFIG SET notify-keyspace-events Kd; JSON.SET k $ [true]; JSON.TOGGLE k $.none");
    redis.run("JSON.TOGGLE k [0]; JSON.DEL k; BF.ADD k a; BF.ADD k a; DEL k; BF.RESERVE k 0.1 9");
    for event in ["json.set", "json.toggle", "json.del", "bloom.add", "bloom.reserve"] {
        assert_eq!(subscriber.next(), format!("[message __keyspace@0__:k {event}]"));
    }

    redis.run("JSON.SET j $ [1]; CONFIG SET maxmemory 1");
    for line in ["JSON.ARRAPPEND j $ 2", "BF.ADD k b"] {
        assert!(redis.run(line).starts_with("OOM"), "{line}");
    }
    assert_eq!(redis.run("JSON.ARRPOP j; CONFIG SET maxmemory 5000000"), "1, OK");
    assert!(redis.run("BF.RESERVE huge 0.01 50000000").starts_with("OOM"));
    redis.run("BF.RESERVE growing 0.01 400 EXPANSION 32768");
    let items = String::from_iter((0..500).map(|item| format!(" {item}")));
    assert!(redis.run(&format!("BF.MADD growing{items}")).starts_with("OOM"));

    // With eviction, such a filter would displace all keys, and then itself.
    redis.run("CONFIG SET maxmemory-policy allkeys-lru");
    for line in ["BF.RESERVE huge 0.01 5000000", "BF.INSERT huge CAPACITY 5000000 ITEMS a"] {
        assert!(redis.run(line).ends_with("and 'maxmemory' is 5000000"), "{line}");
    }
    redis.run("BF.RESERVE layers 0.01 400 EXPANSION 10000");
    assert!(redis.run(&format!("BF.MADD layers{items}")).starts_with("OOM the value would"));

    redis.run("ACL SETUSER u on nopass %R~j ~k +@json; AUTH u x");
    assert_eq!(redis.run("JSON.GET j"), "[]");
    for line in ["JSON.SET j $ 1", "JSON.MGET j other $", "JSON.DEBUG MEMORY other", "BF.CARD k"] {
        assert!(redis.run(line).starts_with("NOPERM"), "{line}");
    }
}
