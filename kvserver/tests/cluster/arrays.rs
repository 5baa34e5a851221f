//! Arrays in a cluster: through snapshots, RDB files and feature levels. The replies of their
//! commands are in `transcripts/store/array.txt`.

use crate::harness::Cluster;

/// The large array exceeds one piece of an import.
const FILL: &str =
    "for i = 1, 900 do redis.call('ARSET', 'large', i * 5000, ('v'):rep(400) .. i) end";
const DIGEST: &str = "DEBUG DIGEST-VALUE large ring; ARNEXT large; ARLASTITEMS ring 3";

#[test]
fn arrays_survive_a_snapshot_a_restart_and_an_rdb_file() {
    let mut cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(1);
    redis.call(&["EVAL", FILL, "0"]);
    assert_eq!(redis.run("ARSEEK large 77; ARRING ring 3 a 2 3.5 d; SAVE"), "1, 0, OK");
    assert_eq!(redis.run("ARSET large 18446744073709551614 last; ARCOUNT large"), "1, 901");
    let expected = redis.run(DIGEST);
    assert!(expected.ends_with("77, [2 3.5 d]"), "{expected}");

    cluster.kill_all();
    cluster.start_all();
    cluster.wait_until_replicas_agree();
    assert_eq!(cluster.redis(1).run(DIGEST), expected);
    assert_eq!(cluster.kvctl_ok(&["list", "--values"]), "large\t(array)\nring\t(array)\n");

    let file = cluster.config_file().with_file_name("dump.rdb");
    let file = file.to_str().unwrap();
    assert!(cluster.kvctl_ok(&["export", file, "--json"]).contains("\"rdb_version\":14"));
    assert_eq!(cluster.kvctl(&["export", file, "--valkey"]).status.code(), Some(2));
    cluster.kvctl_ok(&["import", file, "--flush"]);
    assert_eq!(cluster.redis(2).run(DIGEST), expected);

    cluster.redis(2).run("DEL large ring; SET string 1");
    assert!(cluster.kvctl_ok(&["export", file, "--json"]).contains("\"rdb_version\":10"));
}

#[test]
fn arrays_need_feature_level_6() {
    let cluster = Cluster::start(&["feature_level_max=5"]);
    let mut redis = cluster.redis(1);
    for line in ["ARSET a 0 x", "CONFIG SET notify-keyspace-events Ea"] {
        let reply = redis.run(line);
        assert!(reply.contains("feature level 6"), "{line}: {reply}");
    }
    let payload = concat!(
        r"\x1c\x04\x00\x00\x03\x01a\x01\x03\x01b\x02\x03\x01c\x03\x03\x01d",
        r"\x0e\x00 \x12\x9bg\x85fu\xe4"
    );
    assert_eq!(redis.run(&format!("RESTORE a 0 \"{payload}\"")), "ERR Bad data format");
}

#[test]
fn arrays_have_their_own_class_of_events_and_category() {
    let cluster = Cluster::start_with_all_features();
    let (mut redis, mut subscriber) = (cluster.redis(1), cluster.redis(2));
    subscriber.run("SUBSCRIBE __keyspace@0__:a");
    redis.run("CONFIG SET notify-keyspace-events Ka; ARSET a 0 x; ARDEL a 1; ARDEL a 0");
    redis.run("CONFIG SET notify-keyspace-events KA; ARRING a 1 x; ARDELRANGE a 0 9");
    for event in ["arset", "ardel", "arring", "ardelrange", "del"] {
        assert_eq!(subscriber.next(), format!("[message __keyspace@0__:a {event}]"));
    }
    let replies = redis.run("ACL SETUSER u on nopass ~* +@array; AUTH u x; ARLEN a; LLEN a");
    assert!(replies.starts_with("OK, OK, 0, NOPERM"), "{replies}");
}
