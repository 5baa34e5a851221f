//! Imports of append-only files and directories, and of files with gzip or an end mark.

use std::fs;
use std::path::Path;

use super::*;

const EMPTY_RDB: &[u8] = b"REDIS0010\xff\0\0\0\0\0\0\0\0";

fn commands(lines: &str) -> Vec<u8> {
    let encode = |line: &str| {
        let words = line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len()));
        format!("*{}\r\n{}", line.split(' ').count(), String::from_iter(words))
    };
    String::from_iter(lines.split(';').map(encode)).into()
}

fn gzip(path: &Path) {
    assert!(Command::new("gzip").arg("-1r").arg(path).status().unwrap().success());
}

#[test]
fn directory_of_a_running_server_arrives_whole() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::filled());
    let directory = source.dir.path().join("appendonlydir");
    source.client.run("CONFIG SET aof-timestamp-enabled yes appendfsync always appendonly yes");
    eventually("the base is written", || {
        source.client.run("INFO persistence").contains("aof_rewrite_in_progress:0").then_some(())
    });
    source.client.run(
        "MULTI;SET lease v PXAT 4000000000000;SELECT 4;RPUSH later a b;SELECT 0;DEL set;EXEC;\
         XREADGROUP GROUP first bob COUNT 3 STREAMS large:stream >;SET gone v PX 1",
    );
    eventually("a key expires", || (source.client.run("EXISTS gone") == "0").then_some(()));
    gzip(&directory.join("appendonly.aof.1.base.rdb"));
    let increment = directory.join("appendonly.aof.1.incr.aof");
    cluster.kvctl_ok(&["import", increment.to_str().unwrap()]);
    let mut copy = RedisServer::exported_from(&cluster);
    // Redis itself has another count of read entries after a restart.
    let probe = "DEBUG DIGEST;PEXPIRETIME lease;FCALL f 0;XPENDING large:stream first";
    assert_eq!(copy.client.run(probe), source.client.run(probe));

    let alone = source.dir.path().join("alone.gz");
    fs::copy(directory.join("appendonly.aof.1.base.rdb.gz"), &alone).unwrap();
    assert_refused(&cluster, &[alone.to_str().unwrap()], "one file of an appendonlydir");
    fs::remove_file(increment).unwrap();
    assert_refused(&cluster, &[directory.to_str().unwrap()], "1.incr.aof");
}

#[test]
fn only_the_last_file_may_be_truncated() {
    let (cluster, dir) = (Cluster::start_with_all_features(), tempfile::tempdir().unwrap());
    let (mut redis, name) = (cluster.redis(1), dir.path().to_str().unwrap());
    let write = |name: &str, bytes: &[u8]| fs::write(dir.path().join(name), bytes).unwrap();
    write(
        "a.manifest",
        b"file \"in cr\" seq 1 type i startoffset 0\nfile gone seq 1 type h\n\
          # a comment\nfile last seq 2 type i\nfile base seq 2 type b\n",
    );
    write("base", &commands("SET lease v PXAT 5;SET old v PXAT 5;SELECT 1"));
    write("in cr", &commands("PERSIST lease;FLUSHDB;SET lease v PXAT 5;PERSIST lease;INCR n"));
    write("last", &commands("INCR n;MULTI;INCR n;FUTURE"));
    redis.run("SET own 1;SET n 100");
    let output = cluster.kvctl(&["import", name, "--merge"]);
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains("truncated")
    );
    assert_eq!(redis.run("MGET own n lease old"), "[1 2 v nil]");

    write("last", &[commands("INCR n"), vec![0; 9]].concat());
    assert_refused(&cluster, &[name], "malformed command");
    write("last", b"");
    write("in cr", &commands("MULTI;INCR n"));
    assert_refused(&cluster, &[name], "ends within");
}

#[test]
fn single_file_loads_unless_a_part_of_it_would_be_lost() {
    let (cluster, dir) = (Cluster::start_with_all_features(), tempfile::tempdir().unwrap());
    let (mut redis, file) = (cluster.redis(1), dir.path().join("file"));
    let (name, set) = (file.to_str().unwrap(), commands("SET a 1"));
    for (bytes, keys) in [
        ([EMPTY_RDB, &[b'f'; 40]].concat(), "0"),
        ([EMPTY_RDB, &set].concat(), "1"),
        ([&commands("MSET a 1 b 2"), &set[..9]].concat(), "2"),
    ] {
        fs::write(&file, bytes).unwrap();
        cluster.kvctl_ok(&["import", name, "--flush"]);
        assert_eq!(redis.run("DBSIZE"), keys);
    }
    for (bytes, problem) in [
        ([EMPTY_RDB, &[b'f'; 40], &set].concat(), "unknown bytes"),
        (commands("SET a 1;FUTURE a"), "unknown command"),
        (commands("SELECT 16;SET a 1"), "database 16"),
        (commands("VADD points VALUES 1 0 a"), "--skip-modules"),
        (Vec::new(), "ends early"),
    ] {
        fs::write(&file, bytes).unwrap();
        assert_refused(&cluster, &[name], problem);
    }
    // Damage in transit must not pass for the tail that a crash leaves.
    fs::write(&file, set).unwrap();
    gzip(&file);
    let compressed = fs::read(file.with_extension("gz")).unwrap();
    fs::write(&file, &compressed[..compressed.len() - 10]).unwrap();
    assert_refused(&cluster, &[name], "nothing was written");
}

#[test]
fn commands_of_redis_8_have_their_effect() {
    let (cluster, file) =
        (Cluster::start_with_all_features(), tempfile::NamedTempFile::new().unwrap());
    let lines = "MSET a 1 b 1 c 1 x 3 y 5 z 9;DELEX a;VADD v VALUES 1 0 e;RENAME v b;RENAME c d;\
        BITOP ONE one x y z;BITOP DIFF x x y;XADD s 1 a 1;XADD s 2 a 1;XGROUP CREATE s g 0;\
        XCLAIM s g c 0 1 RETRYCOUNT 3 FORCE;XNACK s g SILENT IDS 2 1 2;\
        XTRIM s MAXLEN 0 ACKED";
    fs::write(&file, commands(lines)).unwrap();
    cluster.kvctl_ok(&["import", file.path().to_str().unwrap(), "--skip-modules"]);
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("MGET a b c d;DBSIZE"), "[nil nil nil 1], 6");
    assert_eq!(redis.run("BITFIELD_RO one GET u8 0;BITFIELD_RO x GET u8 0"), "[14], [2]");
    assert_eq!(redis.run("XLEN s"), "2");
    let pending = redis.run("XPENDING s g - + 9");
    assert!(pending.starts_with("[[1-0 ") && pending.ends_with(" 2]]") && !pending.contains('c'));
}
