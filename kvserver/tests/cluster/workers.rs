//! Nodes with several workers. Most tests have four, among which each connection and each
//! partition's applier changes as often as it can. Those run the `kvserver` that `SQUALL_CURRENT`
//! names, if it is set: `make arm64` passes an emulated one.

use crate::blocking::block;
use crate::bundles::together;
use crate::harness::history::Clients;
use crate::harness::{Cluster, eventually};

const RESTLESS: &str = "SQUALL_RESTLESS_WORKERS";
const WHOLE_AND_DIVIDED: [&[&str]; 2] = [&[], &["partitions=4"]];

fn start_restless(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(settings);
    cluster.environment.push((RESTLESS, "4"));
    if let Some(program) = std::env::var_os("SQUALL_CURRENT") {
        cluster.program = program.into();
    }
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster
}

fn of_each_worker(cluster: &Cluster, id: u64, name: &str) -> Vec<f64> {
    let sample = |worker| format!("squall_worker_{name}_total{{worker=\"{worker}\"}}");
    (0..).map_while(|worker| cluster.metric(id, &sample(worker))).collect()
}

fn histories_are_linearizable_while_leaders_are_killed(settings: &[&str]) {
    let mut cluster = start_restless(settings);
    let clients = Clients::of(&cluster, None);
    for _ in 0..3 {
        clients.wait_for_operations(100);
        let leader = cluster.wait_for_leader();
        cluster.kill_node(leader);
        clients.wait_for_operations(100);
        cluster.start_node(leader);
    }
    clients.wait_for_operations(100);
    println!("{} operations", clients.check());
}

#[test]
fn histories_of_one_group_are_linearizable() {
    histories_are_linearizable_while_leaders_are_killed(&[]);
}

#[test]
fn histories_of_partitions_are_linearizable() {
    histories_are_linearizable_while_leaders_are_killed(&["partitions=4", "read_mode=lease"]);
}

#[test]
fn pipelines_keep_their_order_at_each_node() {
    for settings in WHOLE_AND_DIVIDED {
        let cluster = start_restless(settings);
        for (round, id) in (0..9).zip(cluster.ids().into_iter().cycle()) {
            let mut clients = Vec::from_iter((0..24).map(|_| cluster.redis(id)));
            // The keys `a`, `b` and `c` have three partitions.
            let commands = |n| ["a", "b", "c"].map(|tag| format!("INCR {{{tag}}}{n}")).join("\r\n");
            let twice = |n| format!("{0}\r\nGET {{a}}{n}\r\n{0}", commands(n));
            let first = together(&cluster, id, &mut clients, twice);
            let [once, twice] = [1, 2].map(|count| (2 * round + count).to_string());
            for (first, client) in first.into_iter().zip(&mut clients) {
                let replies =
                    Vec::from_iter([first].into_iter().chain((0..6).map(|_| client.next())));
                assert_eq!(replies, [[once.as_str(); 4].as_slice(), &[twice.as_str(); 3]].concat());
            }
        }
        cluster.kvctl_ok(&["check"]);
    }
}

#[test]
fn connection_keeps_its_state_from_worker_to_worker() {
    for settings in WHOLE_AND_DIVIDED {
        let cluster = start_restless(settings);
        for id in cluster.ids() {
            let [mut redis, mut other, mut subscriber] = [(); 3].map(|()| cluster.redis(id));
            let mut blocked = block(&cluster, id, "BLPOP {k}jobs 0");
            subscriber.run("SUBSCRIBE news");
            assert_eq!(redis.run("CLIENT SETNAME mover;SET k 1;WATCH k"), "OK, OK, OK");
            assert_eq!(redis.run("MULTI;INCR k;LPUSH {k}jobs a;EXEC"), "OK, QUEUED, QUEUED, [2 1]");
            assert_eq!(blocked.next(), "[{k}jobs a]");
            redis.run("WATCH k");
            assert_eq!(other.run("EVAL \"return redis.call('INCR', KEYS[1])\" 1 k"), "3");
            assert_eq!(redis.run("MULTI;INCR k;EXEC;CLIENT GETNAME"), "OK, QUEUED, nil, mover");
            assert_eq!(redis.run("PUBLISH news 1"), "1");
            assert_eq!(subscriber.next(), "[message news 1]");
            let switches = of_each_worker(&cluster, id, "switches");
            assert!(switches.len() == 4 && !switches.contains(&0.0), "{switches:?}");
        }
    }
}

#[test]
fn node_with_little_to_do_uses_one_of_its_workers() {
    let mut cluster = Cluster::prepare(&["partitions=4"]);
    cluster.node_options = vec!["--workers", "4"];
    cluster.start_all();
    let mut redis = cluster.redis(1);
    for key in 0..100 {
        assert_eq!(redis.run(&format!("SET {key} 1;GET {key}")), "OK, 1");
    }
    eventually("one worker is in use", || {
        (cluster.metric(1, "squall_workers_in_use")? == 1.0).then_some(())
    });
    let switches = of_each_worker(&cluster, 1, "switches");
    assert!(switches.len() == 4 && switches[0] > switches[1..].iter().sum(), "{switches:?}");
}

#[test]
fn wrong_number_of_fixed_workers_is_refused() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.environment.push((RESTLESS, "0"));
    let (code, message) = cluster.run_node_to_exit(1);
    assert!(code != Some(0) && message.contains("must be a number from 1 to 64"), "{message}");
}
