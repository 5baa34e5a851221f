//! Imports of data that the cluster cannot keep.

use squall_rdb::{Element, Encoder, Format, Kind, Writer};

use super::*;

#[test]
fn file_that_the_cluster_would_refuse_deletes_nothing() {
    let cluster = Cluster::start(&["feature_level_max=5"]);
    eventually("the level is 5", || (cluster.number(1, "feature_level")? == 5).then_some(()));
    assert_eq!(cluster.redis(1).call(&["FUNCTION", "LOAD", LIBRARY]).text(), "answers");
    let file = tempfile::NamedTempFile::new().unwrap();
    let refuses = |problem: &str, write: &dyn Fn(&mut Writer<Vec<u8>>) -> std::io::Result<()>| {
        let mut writer = Writer::new(Vec::new(), Format::Redis70).unwrap();
        write(&mut writer).unwrap();
        std::fs::write(&file, writer.finish().unwrap()).unwrap();
        assert_refused(&cluster, &[file.path().to_str().unwrap()], problem);
    };
    for (problem, from, to) in [
        ("Error compiling", "end", "and"),
        ("Function f already exists", "answers", "other"),
        ("variable 'server'", "redis", "server"),
    ] {
        refuses(problem, &|out| out.write_function(LIBRARY.replace(from, to).as_bytes()));
    }
    refuses("Bad data format", &|out| {
        let mut set = Encoder::new(Kind::Set);
        (0..2).for_each(|_| set.push(Element::Bytes(b"twice")));
        out.write_key(0, b"set", None, set)
    });
}

#[test]
fn live_source_that_the_cluster_would_refuse_deletes_nothing() {
    if !has_redis() {
        return;
    }
    let cluster = Cluster::start(SMALL_LIMITS);
    cluster.wait_for_all_features();
    let mut source = RedisServer::start();
    let from = ["--switch-over", "--from", &source.address.to_string()];
    source.client.run("SETRANGE long 70000 x");
    assert_refused(&cluster, &from, "value_bytes_max");
    source.client.run("DEL long;DEBUG POPULATE 100 key 10000");
    cluster.redis(1).run("CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru");
    assert_refused(&cluster, &from, "raise maxmemory");
    assert_eq!(source.client.run("SET writable 1"), "OK");
}

#[test]
fn eviction_fails_an_import() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::start());
    let mut redis = cluster.redis(1);
    redis.run("CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru;DEBUG POPULATE 50 own 10000");
    source.client.run("DEBUG POPULATE 50 key 10000;SAVE");
    let output = cluster.kvctl(&["import", &source.file(), "--merge"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("maxmemory"));

    // Earlier evictions do not count.
    let import = Migration::import(&cluster, &mut source, "+config", &["--flush"]);
    source.client.run("SETRANGE more 400000 x");
    import.signal(Signal::SIGUSR1);
    assert_eq!(import.exit_code(), Some(2));
    assert_eq!(source.client.run("SET writable 1"), "OK");
}
