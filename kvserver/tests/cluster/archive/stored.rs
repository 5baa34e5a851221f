//! The archives of earlier releases must restore as they did then.
//!
//! Each `stored/archive-NAME.tar.gz` has two archives of one cluster, `plain` and `encrypted`, the
//! `key`, and `points.json`: options of a restore, with the replies that the cluster gave at that
//! point. Never write one again. `docs/testing.md` says how a release adds its own.

use serde::{Deserialize, Serialize};

use super::*;
use crate::harness::Reply;

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored");
/// Has the `NAME` under which to keep the new archive.
const VARIABLE: &str = "SQUALL_RECORD_ARCHIVE";
/// The default id follows from the ports, and the recorded cluster may have had the same ones.
const NEW_ID: &str = "cluster_id=5d1f0c7e9a3b4c68b2e47f01a6d98c35";
const LIBRARY: &str = "#!lua name=stored\n\
    redis.register_function('draw', function(keys) \
    return redis.call('RPUSH', keys[1], math.random(1e6), redis.call('TIME')[2]) end)";

/// Writes, and queries that show their results. Many results depend on the entry's time, on its
/// index or on the cluster's hash key.
const DATA: &[(&str, &str)] = &[
    ("SET string a PXAT 4102444800000;APPEND string b", "GET string;PEXPIRETIME string"),
    ("SET brief 1 PX 1;INCRBYFLOAT float 0.1;SETBIT bits 9 1", "MGET brief float;BITPOS bits 1"),
    ("RPUSH list a b c;LMOVE list list LEFT RIGHT", "LRANGE list 0 -1"),
    (
        "HSET hash a 1 b 2;HEXPIRE hash 3000000000 FIELDS 1 a",
        "HVALS hash;HPEXPIRETIME hash FIELDS 1 a",
    ),
    ("SADD set a b c d e f g h;SPOP set 3", "SORT set ALPHA"),
    ("ZADD zset 1.5 a 2 b 3 c;ZPOPMIN zset", "ZRANGE zset 0 -1 WITHSCORES"),
    (
        "XADD stream * a 1;XGROUP CREATE stream group 0;XREADGROUP GROUP group c STREAMS stream >",
        "XRANGE stream - +;XPENDING stream group",
    ),
    ("PFADD visitors a b c;GEOADD places 13.4 52.5 a", "PFCOUNT visitors;GEOHASH places a"),
    ("ARSET array 4000000000 far;ARINSERT array a", "ARCOUNT array;ARGET array 4000000000"),
    (
        "JSON.SET doc $ [1.5,[true]];JSON.NUMINCRBY doc $[0] 0.1;JSON.ARRAPPEND doc $[1] null",
        "JSON.GET doc",
    ),
    ("BF.RESERVE seen 0.01 2;BF.MADD seen a b c d e", "BF.INFO seen;BF.MEXISTS seen a e z"),
    ("MULTI;INCR left;INCR list;INCR right;EXEC", "MGET left right"),
    ("FCALL draw 1 called", "LRANGE called 0 -1"),
    (
        "EVAL \"for i = 1, 600 do redis.call('SADD', 'large', 'e' .. i) end \
         redis.call('MSET', 'popped', redis.call('SPOP', 'large'), \
         'chosen', redis.call('RANDOMKEY'))\" 0",
        "SCARD large;MGET popped chosen",
    ),
    ("RPUSH jobs a b", "LRANGE jobs 0 -1;LRANGE done 0 -1"),
];

#[derive(Serialize, Deserialize)]
struct Point {
    options: Vec<String>,
    /// Commands for one connection, each with its replies.
    replies: Vec<(String, String)>,
}

impl Point {
    /// Records the present state of the cluster.
    fn of(cluster: &Cluster, options: &[&str]) -> Self {
        let mut redis = cluster.redis(1);
        let mut queries = vec!["ACL USERS".to_owned(), "GET counter".to_owned()];
        for database in 1..=3 {
            queries.push(format!("SELECT {database};DBSIZE"));
            queries.extend(DATA.iter().map(|(_, query)| query.to_string()));
        }
        let replies = queries.into_iter().map(|query| (query.clone(), redis.run(&query)));
        Self {
            options: options.iter().map(ToString::to_string).collect(),
            replies: replies.collect(),
        }
    }
}

fn archives_in(dir: &Path) -> [Archive; 2] {
    [
        Archive::at(&dir.join("plain"), None),
        Archive::at(&dir.join("encrypted"), Some(&dir.join("key"))),
    ]
}

fn write_data(cluster: &Cluster, database: u8) {
    let (mut redis, mut worker) = (cluster.redis(1), cluster.redis(1));
    redis.run(&format!("SELECT {database};ACL SETUSER user{database} on >secret ~* +@all"));
    worker.run(&format!("AUTH user{database} secret;SELECT {database}"));
    worker.send(b"BLMOVE jobs done LEFT RIGHT 0\r\n").unwrap();
    for (writes, _) in DATA {
        assert!(!redis.run(writes).contains("ERR"), "{writes}");
    }
    assert_eq!(worker.next(), "a");
    eventually("the brief key expires", || (redis.run("EXISTS brief") == "0").then_some(()));
}

/// Increments the counter from several clients, and returns a point within a bundle.
fn write_bundle(cluster: &Cluster, archive: &Archive) -> Point {
    let mut clients = [(); 8].map(|()| cluster.redis(1));
    eventually("requests share an entry", || {
        clients.iter_mut().for_each(|client| client.send(b"INCRBY counter 1\r\n").unwrap());
        clients.iter_mut().for_each(|client| drop(client.next()));
        archive.wait_for_present();
        let writes = archive.json(&["log", "--command", "incrby"]);
        let entries = writes.iter().map(|write| write["entry"].as_str().unwrap());
        let (earlier, entry) = entries.enumerate().find(|(_, entry)| entry.ends_with(".2"))?;
        let replies = vec![("GET counter".into(), earlier.to_string())];
        Some(Point { options: vec!["--before".into(), entry.into()], replies })
    })
}

/// Writes the archives into `dir`. Database 1 precedes the first snapshot, and 2 the second.
fn record(dir: &Path) {
    fs::write(dir.join("key"), KEY).unwrap();
    let (cluster, archives) = (Cluster::single_node(&[]), archives_in(dir));
    assert_eq!(cluster.redis(1).call(&["FUNCTION", "LOAD", LIBRARY]), Reply::bulk("stored"));
    let start = |options: &[&str]| archives.each_ref().map(|it| it.start(&cluster, options));
    let present = || {
        let times_ms = archives.each_ref().map(Archive::wait_for_present);
        archives.iter().for_each(|archive| _ = archive.wait_for_present());
        Point::of(&cluster, &["--at", &time(times_ms[1])])
    };
    write_data(&cluster, 1);
    let archivers = start(OFTEN);
    let mut points = vec![present()];
    write_data(&cluster, 2);
    points.extend([present(), write_bundle(&cluster, &archives[0])]);
    archivers.into_iter().for_each(Archiver::stop);

    for archive in &archives {
        let archiver = archive.start(&cluster, &[OFTEN, &["--snapshot-every", "1s"]].concat());
        eventually("there is a second snapshot", || {
            archive.objects("snapshots").into_iter().nth(1)
        });
        archiver.stop();
    }

    let archivers = start(OFTEN);
    write_data(&cluster, 3);
    let next = cluster.number(1, "applied").unwrap() + 1;
    points.extend([present(), Point::of(&cluster, &["--before", &next.to_string()])]);
    assert_eq!(cluster.redis(1).run("SWAPDB 1 3;SELECT 2;FLUSHDB"), "OK, OK, OK");
    points.push(Point::of(&cluster, &[]));
    archivers.into_iter().for_each(Archiver::stop);
    fs::write(dir.join("points.json"), serde_json::to_vec_pretty(&points).unwrap()).unwrap();
}

/// Starts a cluster from each point of the archives in `dir`, and compares its replies.
fn check(dir: &Path) {
    let [plain, encrypted] = archives_in(dir);
    for archive in [&plain, &encrypted] {
        assert!(number(&archive.verify()["compared_snapshots"]) > 0);
    }
    let points = fs::read(dir.join("points.json")).unwrap();
    for Point { options, replies } in serde_json::from_slice::<Vec<Point>>(&points).unwrap() {
        let options = Vec::from_iter(options.iter().map(String::as_str));
        let restored = plain.restore(&options);
        assert!(encrypted.restore(&options).state == restored.state, "{options:?}");
        let mut cluster = Cluster::prepare_to_grow(1, 1, &[NEW_ID]);
        let (file, data) = (restored.file.to_str().unwrap(), cluster.data_dir());
        cluster.kvctl_ok(&["snapshot", "restore", file, "--data-dir", data.to_str().unwrap()]);
        cluster.start_all();
        let mut redis = cluster.redis(1);
        for (query, reply) in replies {
            assert_eq!(redis.run(&query), reply, "{query} after a restore with {options:?}");
        }
    }

    // The log alone leads from the first snapshot to the same state.
    let latest = plain.restore(&[]).state;
    plain.objects("snapshots")[1..].iter().for_each(|object| fs::write(object, "").unwrap());
    assert!(plain.restore(&[]).state == latest);
}

fn tar(dir: &Path, arguments: &[&str]) {
    assert!(Command::new("tar").args(arguments).current_dir(dir).status().unwrap().success());
}

#[test]
fn archives_of_all_releases_restore() {
    let files = fs::read_dir(STORED).unwrap().map(|file| file.unwrap().path());
    let files = Vec::from_iter(files.filter(|file| name_of(file).starts_with("archive-")));
    assert!(!files.is_empty());
    for file in files {
        let dir = tempfile::tempdir().unwrap();
        tar(dir.path(), &["-xzf", file.to_str().unwrap()]);
        check(dir.path());
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn new_archive_restores() {
    let (dir, packed) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
    record(dir.path());
    tar(dir.path(), &["-czf", packed.path().to_str().unwrap(), "--owner=0", "--group=0", "."]);
    check(dir.path());
    if let Ok(name) = std::env::var(VARIABLE) {
        let mut kept = File::create_new(format!("{STORED}/archive-{name}.tar.gz")).unwrap();
        std::io::copy(&mut packed.reopen().unwrap(), &mut kept).unwrap();
    }
}
