//! Commands in a store with partitions. Database 0 has four, and the slots of the keys `b`, `c`,
//! `d` and `a` lie in one each.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::{Value, json};
use squall_client::KvClient;
use squall_client::execute::{Origin, Request, by_names, decode_response};
use squall_rpc::{Client, ClientConfig, LocalIdentity};

use crate::across::exec;
use crate::harness::{Cluster, Redis, Reply, TIMEOUT, eventually};

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const CROSS_DATABASE: &str = "CROSSSLOT Keys in request are in databases of different partitions";

fn start() -> Cluster {
    Cluster::start(&["partitions=4"])
}

fn eval(redis: &mut Redis, script: &str, keys: &[&str]) -> String {
    redis.call(&[&["EVAL", script, &keys.len().to_string()], keys].concat()).text()
}

fn fill(redis: &mut Redis, prefix: &str, count: usize, value: &str) -> Vec<Reply> {
    let set = |number| vec!["SET".to_owned(), format!("{prefix}{number:03}"), value.to_owned()];
    redis.pipeline(&Vec::from_iter((0..count).map(set))).unwrap()
}

#[test]
fn commands_that_cannot_be_divided_are_refused_and_nothing_runs() {
    let cluster = start();
    let redis = &mut cluster.redis(2);
    assert_eq!(redis.run("SWAPDB 0 1"), CROSS_DATABASE, "also as a new cluster's first command");
    assert_eq!(redis.run("MSET a 2 b 1"), "OK");
    assert_eq!(exec(redis, "INCR a;SWAPDB 0 1"), CROSS_DATABASE);
    assert_eq!(redis.run("SORT c STORE store ALPHA"), CROSS_SLOT);

    let hidden = "redis.call('incr', KEYS[1]); redis.pcall('swapdb', 0, 1); return 'done'";
    assert_eq!(eval(redis, hidden, &["a"]), CROSS_DATABASE);
    assert_eq!(redis.run("GET a;GET b"), "2, 1");
    for key in ["a", "b", "c", "d"] {
        let undeclared =
            format!("redis.call('set', '{key}', 7); return redis.call('get', '{key}')");
        assert_eq!(eval(redis, &undeclared, &[]), "7");
    }

    // The other databases are whole.
    assert_eq!(
        redis.run("SELECT 1;MSET a 1 b 2;MOVE a 2;SWAPDB 1 2;MULTI;INCR a;INCR c;EXEC"),
        "OK, OK, 1, OK, OK, QUEUED, QUEUED, [2 1]"
    );
    let ids =
        [redis.run("NEXTID"), cluster.redis(1).run("NEXTID")].map(|id| id.parse::<u64>().unwrap());
    assert!(ids[0] < ids[1]);
}

#[test]
fn commands_of_all_keys_cover_all_partitions() {
    let cluster = start();
    let redis = &mut cluster.redis(3);
    fill(redis, "k", 200, "v");
    assert_eq!(redis.run("DBSIZE;SET x 1;DBSIZE;DEL x;KEYS k007"), "200, OK, 201, 1, [k007]");
    assert_eq!(redis.run("RANGE (k007 + LIMIT 3 KEYSONLY"), "[(k010 [k008 k009 k010]]");
    assert_eq!(redis.run("RANGE + - REV LIMIT 2"), "[(k198 [k199 v k198 v]]");
    assert_eq!(redis.run("PREFIX k19 FROM (k197 KEYSONLY"), "[nil [k198 k199]]");

    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for page in 0.. {
        if page == 3 {
            cluster.split("0", "8");
        }
        let Reply::Array(reply) = redis.call(&["SCAN", &cursor]) else { panic!() };
        let [next, Reply::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
        seen.extend(keys.iter().map(Reply::text));
        cursor = next.text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (200, 200));

    let json_of = |arguments: &[&str]| {
        serde_json::from_slice::<Value>(&cluster.kvctl(arguments).stdout).unwrap()
    };
    let database = &json_of(&["database", "list", "--json"])["databases"][0];
    assert_eq!((&database["keys"], &database["divided"]), (&json!(200), &json!(true)));
    let place = json_of(&["partition", "where", "a", "--json"]);
    assert_eq!((&place["slot"], &place["partition"]), (&json!(15495), &json!(13)));
    assert_eq!(json_of(&["partition", "where", "a", "--db", "1", "--json"])["partition"], 1);

    assert_eq!(
        redis.run("SELECT 1;SET own 1;SELECT 0;FLUSHDB;DBSIZE;RANDOMKEY;SET a 1;RANDOMKEY"),
        "OK, OK, OK, OK, 0, nil, OK, a"
    );
    assert_eq!(redis.run("SELECT 1;DBSIZE;FLUSHALL;DBSIZE;SELECT 0;DBSIZE"), "OK, 1, OK, 0, OK, 0");
}

#[test]
fn users_functions_and_scripts_reach_every_partition() {
    let cluster = start();
    let (admin, other) = (&mut cluster.redis(1), &mut cluster.redis(2));
    let library = "#!lua name=l\nredis.register_function('f', function(k) \
        return redis.call('incr', k[1]) end)";
    assert_eq!(admin.call(&["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!(other.run("FCALL f 1 a;FCALL f 1 b;FCALL f 1 c;FCALL f 1 d"), "1, 1, 1, 1");

    let sha = admin.call(&["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"]).text();
    let on_each = ["a", "b", "c", "d"].map(|key| format!("EVALSHA {sha} 1 {key}")).join(";");
    assert_eq!(other.run(&on_each), "2, 2, 2, 2");
    assert_eq!(
        admin.run(&format!("SCRIPT EXISTS {sha};SCRIPT FLUSH;SCRIPT EXISTS {sha}")),
        "[1], OK, [0]"
    );
    assert_eq!(
        admin.run(&on_each),
        ["NOSCRIPT No matching script. Please use EVAL."; 4].join(", ")
    );
    let slow = "EVAL \"for i = 1, 300000 do end\" 1 b";
    let load = "EVAL \"return redis.call('incr', KEYS[1])\" 1 b";
    assert_eq!(other.run(&format!("{slow};{load};EVALSHA {sha} 1 a")), "nil, 3, 3");

    assert_eq!(admin.run("CONFIG SET read-only yes"), "OK");
    assert_eq!(other.run("INCR a;INCR b;INCR c;INCR d").matches("READONLY").count(), 4);
    assert!(
        admin
            .run("MULTI;CONFIG SET read-only no;EXEC")
            .ends_with("cannot change within a transaction")
    );
    assert_eq!(other.run("CONFIG SET read-only no"), "OK");
    assert_eq!(cluster.redis(3).run("CONFIG GET read-only"), "[read-only no]");

    assert_eq!(admin.run("ACL SETUSER ann on nopass +@all ~ann:* memory=100kb"), "OK");
    assert_eq!(other.run("AUTH ann x"), "OK");
    // No partition has more than half of the limit.
    let value = "v".repeat(2000);
    fill(other, "ann:", 60, &value);
    eventually("the limit counts all partitions", || {
        other.run("SET ann:x 1").starts_with("OOM user 'ann'").then_some(())
    });
    assert!(
        admin
            .run("ACL USAGE ann")
            .split(' ')
            .any(|word| word.parse().is_ok_and(|bytes: u64| bytes > 100_000))
    );
}

#[test]
fn memory_limit_and_eviction_count_all_partitions() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let value = "v".repeat(10_000);
    fill(redis, "k", 300, &value);
    assert_eq!(redis.run("CONFIG SET maxmemory 2mb"), "OK");
    eventually("every partition refuses", || {
        (redis.run("SET a 1;SET b 1;SET c 1;SET d 1").matches("OOM").count() == 4).then_some(())
    });
    assert_eq!(redis.run("SET a 1;DEL k000;EXISTS k001").split(", ").last(), Some("1"));

    assert_eq!(redis.run("CONFIG SET maxmemory-policy allkeys-random"), "OK");
    assert!(fill(redis, "later", 100, &value).iter().all(|reply| *reply == Reply::ok()));
    let keys = eventually("the store shrinks", || {
        redis.run("DBSIZE").parse().ok().filter(|keys: &u64| *keys < 210)
    });
    assert!(keys > 100, "{keys} keys are left");
}

#[test]
fn rust_client_uses_all_partitions_also_across_a_split() {
    let cluster = Cluster::start_with_all_features();
    let client = KvClient::new(&cluster.config()).unwrap();
    let run = |lines: &str| {
        let words =
            |line: &str| Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
        format!("{:?}", client.execute(lines.split(';').map(words).collect(), false).unwrap())
    };
    let counts =
        |count: i64| format!("{:?}", vec![squall_kvserver::resp::Reply::Integer(count); 4]);
    let increments = "INCR a;INCR b;INCR c;INCR d";
    assert_eq!(run(increments), counts(1));
    cluster.split("0", "4");
    assert_eq!(run(increments), counts(2));
    assert_eq!(run("DBSIZE;STRLEN none;DBSIZE;DBSIZE").matches("Integer(4)").count(), 3);
    assert!(run("MSET a 6 b 6;INCR a;RENAME a c;INCR c").ends_with("Integer(8)]"));
    assert_eq!(run("EVAL return(redis.call('incr','c')) 2 a b"), "[Integer(9)]");
    assert!(run("SWAPDB 0 1;GET a").contains("CROSSSLOT"));
    client.put("a", "x").unwrap();
    assert_eq!(client.get("a").unwrap(), Some("x".into()));
    assert!(client.next_id().unwrap() < client.next_id().unwrap());
    // A new client opens its session in all partitions.
    KvClient::new(&cluster.config()).unwrap().put("b", "y").unwrap();
}

#[test]
fn batch_that_is_repeated_after_a_split_gets_its_first_replies() {
    let cluster = Cluster::single_node(&[]);
    let cluster_id = cluster.config().settings.cluster_id.to_be_bytes();
    let local = LocalIdentity { cluster_id, node_id: 0, feature_level: 0 };
    let client = Client::new(cluster.rpc_address(1), ClientConfig::default(), local).unwrap();
    let run = |seq: u64, lines: &str| {
        let words =
            |line: &str| Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
        let commands = lines.split_terminator(';').map(words).collect();
        let request = Request::new(Some((7, seq)), Vec::new(), false);
        let (method, message) = by_names(&request, commands, Origin::Client);
        let response = client.call(method, message, TIMEOUT, 0).unwrap();
        decode_response(response).unwrap().replies
    };
    run(1, "");
    let batch = "INCR a;INCR b;INCR c;INCR d;DBSIZE";
    for (seq, into, count) in [(2, "2", 1), (3, "4", 2)] {
        let expected = [count, count, count, count, 4i64].map(Into::into);
        assert_eq!(run(seq, batch), expected);
        cluster.split("0", into);
        assert_eq!(run(seq, batch), expected, "into {into}");
    }
    // A transaction across partitions has no reply in the sessions, but runs once, too.
    let transaction = "INCR a;COPY a b REPLACE";
    assert_eq!(run(4, transaction), [3, 1i64].map(Into::into));
    cluster.split("0", "8");
    assert_eq!(format!("{:?}", run(4, transaction)).matches("UNCERTAIN").count(), 2);
    assert_eq!(cluster.redis(1).run("MGET a b"), "[3 3]");
    client.close();
}

#[test]
fn watchers_of_all_keys_and_numbers_in_scripts_hold_a_split_back() {
    let cluster = Cluster::single_node(&[]);
    let redis = &mut cluster.redis(1);
    redis.run("SET a 1;CHANGES 0 KEY a;CHANGES 0 PREFIX {a};CHANGES 0 SLOT 0-16383");
    cluster.kvctl_ok(&["watch", "--from", "0", "--count", "1"]);
    redis.run("SELECT 1;REVISION;SELECT 2;CHANGES 0 PREFIX user:;SELECT 3");
    eval(redis, "return tostring(redis.call('NEXTID'))", &[]);
    for (database, command) in [("1", "REVISION"), ("2", "CHANGES"), ("3", "EVAL")] {
        let refused = cluster.kvctl(&["database", "split", database, "--into", "2"]);
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(message.contains(&format!("ran {command} with")), "{refused:?}");
    }
    cluster.split("0", "2");
}
