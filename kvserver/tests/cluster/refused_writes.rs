//! At the memory limit, only the commands that need memory fail. `full_disk.rs` covers disks.

use bytes::Bytes;
use squall_client::execute::{Origin, Request, by_names, decode_response};
use squall_kvserver::client::KvClient;
use squall_kvserver::resp::Reply;
use squall_rpc::{Client, ClientConfig, LocalIdentity};

use crate::harness::{Cluster, Redis, TIMEOUT, eventually};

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

#[test]
fn retry_of_a_refused_call_is_told_to_try_again_in_a_divided_store() {
    let cluster = Cluster::start(&["memory_bytes_max=100000", "partitions=2"]);
    cluster.wait_for_all_features();
    let cluster_id = cluster.config().settings.cluster_id.to_be_bytes();
    let local = LocalIdentity { cluster_id, node_id: 0, feature_level: 0 };
    let node = Client::new(cluster.rpc_address(1), ClientConfig::default(), local).unwrap();
    // Sends what a `KvClient` does, which repeats a number only after a lost response.
    let codes_of = |seq: u64, lines: &[&'static str]| {
        let words = |line: &&'static str| line.split(' ').map(Bytes::from).collect();
        let commands = lines.iter().map(words).collect();
        let (method, request) =
            by_names(&Request::of(Some((7, seq)), ()), commands, Origin::Client);
        let response = node.call(method, request, TIMEOUT, 0).unwrap();
        let code = |reply| match Reply::from(reply) {
            Reply::Error(text) => text.split(' ').next().unwrap().to_owned(),
            other => format!("{other:?}"),
        };
        Vec::from_iter(decode_response(response).unwrap().replies.into_iter().map(code))
    };
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("SET a 1;SET {a}small 1"), "OK, OK");
    assert!(codes_of(1, &[]).is_empty());
    assert_eq!(redis.run("SETRANGE {a}large 200000 x"), "200001");
    eventually("the store is full", || (codes(&mut redis, "SET a 1") == "OOM").then_some(()));

    let batch = ["SET a 2", "DEL {a}small"];
    assert_eq!(codes_of(2, &batch), ["OOM", "Integer(1)"]);
    assert_eq!(redis.run("DEL {a}large"), "1");
    eventually("the store has room", || (codes(&mut redis, "SET a 1") == "OK").then_some(()));
    assert_eq!(codes_of(2, &batch), ["TRYAGAIN", "Integer(1)"]);
    assert_eq!(redis.run("GET a"), "1");
    node.close();
}
