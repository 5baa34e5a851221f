//! At the memory limit, only the commands that need memory fail. `full_disk.rs` covers disks.

use bytes::Bytes;
use squall_kvserver::client::KvClient;
use squall_kvserver::resp::Reply;

use crate::harness::{Cluster, Redis};

fn fill(redis: &mut Redis) {
    assert_eq!(redis.run("MSET kept 1 small 2;SETRANGE large 200000 x"), "OK, 200001");
}

/// Runs a pipeline, and shortens errors to their codes.
fn codes(redis: &mut Redis, lines: &str) -> String {
    redis.send((lines.replace(';', "\r\n") + "\r\n").as_bytes()).unwrap();
    let code = |_| redis.next().split(' ').next().unwrap().to_owned();
    Vec::from_iter(lines.split(';').map(code)).join(" ")
}

#[test]
fn pipeline_loses_only_its_refused_commands() {
    let cluster = Cluster::start(&["memory_bytes_max=100000"]);
    cluster.wait_for_all_features();
    for mut redis in cluster.ids().into_iter().map(|node| cluster.redis(node)) {
        fill(&mut redis);
        let mixed = "SET a 1;GET kept;DEL small;INCR kept;EXISTS a small;EVAL return(7) 0";
        assert_eq!(codes(&mut redis, mixed), "OOM 1 1 OOM 0 7");
        assert_eq!(codes(&mut redis, "SET a 1;DEL large;SET a 2;GETDEL a"), "OOM 1 OK 2");
        fill(&mut redis);
        assert_eq!(codes(&mut redis, "DEL large;MULTI;SET b 1;EXEC"), "1 OK QUEUED [OK]");
    }
}

#[test]
fn leader_divides_the_batches_of_clients_and_of_earlier_nodes() {
    let cluster = Cluster::start(&["memory_bytes_max=100000", "feature_level_max=5"]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    fill(&mut redis);
    assert_eq!(codes(&mut redis, "SET a 1;GET kept;EXPIRE kept 1000"), "OOM 1 1");

    let client = KvClient::new(&cluster.config()).unwrap();
    let words = |line: &'static str| Vec::from_iter(line.split(' ').map(Bytes::from));
    let batch = ["GET kept", "SET a 1", "DEL small", "EXISTS a small"].map(words);
    let replies = client.execute(batch.into(), false).unwrap();
    let [kept, Reply::Error(refusal), Reply::Integer(1), Reply::Integer(0)] = &replies[..] else {
        panic!("{replies:?}")
    };
    assert!(*kept == Reply::bulk("1") && refusal.starts_with("OOM the store has"), "{replies:?}");
    assert!(client.put("a", "1").unwrap_err().to_string().contains("memory_bytes_max"));
    cluster.wait_until_replicas_agree();
}
