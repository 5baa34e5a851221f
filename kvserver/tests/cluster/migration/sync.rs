//! `SYNC`, as `redis-cli --rdb` and a replica use it.

use super::*;

pub fn save_with_cli(node: SocketAddr, option: &str) -> RedisServer {
    let mut server = RedisServer::start();
    let port = node.port().to_string();
    let output = Command::new("redis-cli").args(["-p", &port, option, &server.file()]).output();
    assert!(output.unwrap().status.success());
    assert_eq!(server.client.run("DEBUG RELOAD NOSAVE"), "OK");
    server
}

#[test]
fn redis_cli_saves_a_current_file_at_every_node() {
    if !has_redis() {
        return;
    }
    let cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(1);
    fill(&mut redis);
    for id in 1..=3 {
        let count = redis.run("INCR count");
        let mut saved = save_with_cli(cluster.redis_address(id), "--rdb");
        assert_eq!(saved.client.run("GET count"), count);
        assert_eq!(saved.content(), RedisServer::exported_from(&cluster).content());
    }
    let mut saved = save_with_cli(cluster.redis_address(2), "--functions-rdb");
    assert_eq!(saved.client.run("DBSIZE;FCALL f 0"), "0, 42");
}

#[test]
fn replica_never_comes_online() {
    if !has_redis() {
        return;
    }
    let (cluster, mut replica) = (Cluster::single_node(&[]), RedisServer::start());
    let node = cluster.redis_address(1);
    replica.client.run(&format!("SET own 1;REPLICAOF {} {}", node.ip(), node.port()));
    let log = replica.dir.path().join("log");
    eventually("the replica has tried PSYNC and SYNC", || {
        let log = std::fs::read_to_string(&log).unwrap();
        (log.matches("kvctl export --to").count() >= 2).then_some(())
    });
    assert!(replica.client.run("INFO replication").contains("master_link_status:down"));
    assert_eq!(replica.client.run("GET own"), "1");
}

#[test]
fn copy_needs_an_administrator_of_all_keys_outside_transactions() {
    let cluster = Cluster::single_node(&[]);
    let mut redis = cluster.redis(1);
    for command in ["SYNC", "EXPORT CHANGES"] {
        assert!(redis.run(&format!("MULTI;{command};DISCARD")).contains("not allowed"));
        let script = format!("return redis.call('{}')", command.replace(' ', "','"));
        assert!(redis.call(&["EVAL", &script, "0"]).text().contains("not allowed"));
        for rules in ["~* +@all -@admin", "~app:* +@all"] {
            redis.run(&format!("ACL SETUSER app reset on nopass {rules}"));
            assert!(cluster.redis(1).run(&format!("AUTH app x;{command}")).contains("NOPERM"));
        }
    }
}

#[test]
fn client_that_reads_no_file_holds_little_memory_until_it_leaves() {
    let cluster = Cluster::single_node(&[]);
    let (mut redis, mut stalled) = (cluster.redis(1), cluster.redis(1));
    redis.run("DEBUG POPULATE 400 key 100000");
    let id = stalled.run("CLIENT ID");
    stalled.send(b"SYNC\r\n").unwrap();
    let mut unsent_bytes = || {
        let line = redis.run(&format!("SET writable 1;CLIENT LIST ID {id}"));
        line.split(' ').find_map(|word| word.strip_prefix("omem=")?.parse::<u64>().ok())
    };
    eventually("the sockets are full", || unsent_bytes().filter(|bytes| *bytes >= 1 << 20));
    thread::sleep(Duration::from_millis(200));
    assert!(unsent_bytes().unwrap() < 4 << 20);
    drop(stalled);
    eventually("the connection ends", || unsent_bytes().is_none().then_some(()));
}
