//! The Sentinel port and the cluster port, through which clients find a live node.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, Reply, eventually, free_ports};

/// Three nodes with both ports.
struct Nodes {
    cluster: Cluster,
    sentinel_ports: Vec<u16>,
    cluster_ports: Vec<u16>,
}

impl Nodes {
    fn start(settings: &[&str]) -> Nodes {
        let mut cluster = Cluster::prepare(&[]);
        let sentinel_ports = free_ports(3);
        let cluster_ports = free_ports(3);
        let mut lines = Vec::from_iter(settings.iter().map(|line| (*line).to_owned()));
        for index in 0..3 {
            lines.push(format!("node{index}sentinelport={}", sentinel_ports[index]));
            lines.push(format!("node{index}clusterport={}", cluster_ports[index]));
        }
        cluster.write_config("127.0.0.1", &Vec::from_iter(lines.iter().map(String::as_str)));
        cluster.start_all();
        cluster.wait_for_all_features();
        cluster.make_leader(1);
        Nodes { cluster, sentinel_ports, cluster_ports }
    }

    fn sentinel(&self, id: usize) -> Redis {
        connect(self.sentinel_ports[id - 1])
    }

    fn in_cluster_mode(&self, id: usize) -> Redis {
        connect(self.cluster_ports[id - 1])
    }

    /// Returns a node's Redis port as Sentinel's replies have it.
    fn master(&self, id: u64) -> String {
        format!("127.0.0.1 {}", self.cluster.redis_address(id).port())
    }
}

fn connect(port: u16) -> Redis {
    Redis::connect(([127, 0, 0, 1], port).into()).unwrap()
}

/// Repeats a command until it has this reply: a busy machine may move the leadership, or delay a
/// probe.
#[track_caller]
fn expect(client: &mut Redis, command: &str, is_expected: impl Fn(&str) -> bool) {
    eventually(&format!("{command} has its reply"), || {
        is_expected(&client.run(command)).then_some(())
    });
}

const GET_MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";
/// Keeps the leadership where a test has put it, also on a busy machine.
const PATIENT: &str = "election_timeout_ms=1500";

#[test]
fn sentinel_never_names_a_leader_that_was_dead_before_the_request() {
    let mut nodes = Nodes::start(&[PATIENT]);
    let mut sentinel = nodes.sentinel(2);
    assert_eq!(sentinel.run(GET_MASTER), format!("[{}]", nodes.master(1)));
    let mut subscriber = nodes.sentinel(2);
    assert_eq!(subscriber.run("PSUBSCRIBE *"), "[psubscribe * 1]");
    assert_eq!(nodes.cluster.redis(2).run("PUBLISH +switch-master forged"), "0");

    nodes.cluster.kill_node(1);
    let named = sentinel.run(GET_MASTER);
    let successor = [2, 3].map(|id| nodes.master(id)).into_iter().find(|to| named.contains(to));
    let (old, new) = (nodes.master(1), successor.expect(&named));
    let old_replica = format!("slave {} {old} @ mymaster {new}", old.replace(' ', ":"));
    let mut events = std::iter::repeat_with(|| subscriber.next());
    for expected in [
        format!("+sdown master mymaster {old}"),
        format!("+odown master mymaster {old} #quorum 2/2"),
        format!("+switch-master mymaster {old} {new}"),
        format!("+slave {old_replica}"),
        format!("+sdown {old_replica}"),
    ] {
        assert!(events.any(|event| event == format!("[pmessage * {expected}]")));
    }
    assert!(sentinel.run("SENTINEL replicas mymaster").contains("flags s_down,slave"));
    expect(&mut sentinel, "SENTINEL sentinels mymaster", |all| all.contains("s_down"));

    nodes.cluster.kill_node(3);
    expect(&mut sentinel, GET_MASTER, |reply| reply == "nil");
    assert!(sentinel.run("SENTINEL masters").contains("flags s_down,o_down"));
    assert!(sentinel.run("HELLO 2").starts_with("CLUSTERDOWN"));
    assert!(sentinel.run("SENTINEL ckquorum mymaster").starts_with("NOQUORUM"));
    assert!(nodes.in_cluster_mode(2).run("CLUSTER INFO").starts_with("cluster_state:fail"));
}

#[test]
fn switch_is_announced_when_the_former_leader_freezes_and_not_at_the_transfer() {
    let nodes = Nodes::start(&[PATIENT]);
    let mut subscriber = nodes.sentinel(3);
    subscriber.run(GET_MASTER);
    subscriber.run("SUBSCRIBE +switch-master");
    nodes.cluster.make_leader(2);
    assert_eq!(nodes.sentinel(3).run(GET_MASTER), format!("[{}]", nodes.master(2)));
    nodes.cluster.make_leader(3);

    nodes.cluster.signal(1, Signal::SIGSTOP);
    let event = format!("mymaster {} {}", nodes.master(1), nodes.master(3));
    assert_eq!(subscriber.next(), format!("[message +switch-master {event}]"));
}

#[test]
fn follower_calls_itself_a_replica_by_the_setting_and_to_ioredis() {
    let role = |redis: &mut Redis| {
        let info = redis.run("INFO replication");
        info.lines().find_map(|line| Some(line.strip_prefix("role:")?.to_owned())).unwrap()
    };
    let nodes = Nodes::start(&[PATIENT]);
    assert_eq!([1, 2].map(|id| role(&mut nodes.cluster.redis(id))), ["master"; 2]);
    for (id, first) in [(1, "master"), (2, "slave")] {
        let mut ioredis = nodes.cluster.redis(id);
        ioredis.run("CLIENT SETINFO LIB-NAME ioredis");
        assert_eq!([role(&mut ioredis), role(&mut ioredis)], [first, "master"]);
    }

    let nodes = Nodes::start(&[PATIENT, "follower_role=replica"]);
    expect(&mut nodes.cluster.redis(1), "INFO replication", |info| info.contains("slave1:ip="));
    let roles = [1, 2, 3].map(|id| role(&mut nodes.cluster.redis(id)));
    assert_eq!(roles, ["master", "slave", "slave"]);
    assert_eq!(nodes.cluster.redis(2).run("SET k v"), "OK");
}

#[test]
fn each_port_has_only_its_commands_and_needs_the_password() {
    let nodes = Nodes::start(&[PATIENT, "password=secret", "sentinel_name=jobs"]);
    let mut sentinel = nodes.sentinel(2);
    let mut in_cluster_mode = nodes.in_cluster_mode(1);
    let mut redis = nodes.cluster.redis(1);
    assert!(sentinel.run("SENTINEL masters").starts_with("NOAUTH"));
    assert!(in_cluster_mode.run("CLUSTER SLOTS").starts_with("NOAUTH"));
    assert_eq!(redis.run("AUTH secret;ACL SETUSER app on >word +@connection +role"), "OK, OK");
    assert_eq!(sentinel.run("AUTH app word;ROLE"), "OK, [sentinel [jobs]]");
    assert!(sentinel.run("SENTINEL master jobs").contains("flags master "));
    assert_eq!(sentinel.run(GET_MASTER), "nil");
    assert_eq!(sentinel.run("SENTINEL master other"), "ERR No such master with that name");
    expect(&mut sentinel, "SENTINEL replicas jobs", |all| all.matches("flags slave ").count() == 2);

    assert_eq!(sentinel.run("AUTH secret"), "OK");
    for command in ["GET k", "MULTI", "EVAL 1 0", "PUBLISH a b", "MONITOR", "CONFIG GET *"] {
        assert!(sentinel.run(command).starts_with("ERR unknown command"), "{command}");
    }
    assert!(sentinel.run("INFO").contains("redis_mode:sentinel"));
    assert!(redis.run("SENTINEL masters").starts_with("ERR unknown command"));
    assert_eq!(redis.run("CLUSTER SLOTS"), "ERR This instance has cluster support disabled");
    assert!(redis.run("INFO cluster").contains("cluster_enabled:0"));

    assert_eq!(in_cluster_mode.run("AUTH secret;SELECT 0"), "OK, OK");
    for command in ["SELECT 1", "MOVE k 1", "SWAPDB 0 1", "COPY a b DB 1"] {
        assert!(in_cluster_mode.run(command).ends_with("not allowed in cluster mode"), "{command}");
    }
    assert!(in_cluster_mode.run("CLUSTER MEET 127.0.0.1 1").contains("kvctl"));

    assert_eq!(redis.run("CLIENT PAUSE 3600000"), "OK");
    assert_eq!(nodes.sentinel(1).run("AUTH secret;ROLE"), "OK, [sentinel [jobs]]");
}

#[test]
fn follower_redirects_to_the_leader_and_then_to_its_successor() {
    let mut nodes = Nodes::start(&[PATIENT]);
    let moved_to = |id: usize| format!("MOVED 12182 127.0.0.1:{}", nodes.cluster_ports[id - 1]);
    let [to_first, _, to_third] = [1, 2, 3].map(moved_to);
    assert_eq!(nodes.in_cluster_mode(1).run("MSET foo 1 {foo}a 2 bar 3"), "OK");
    let mut follower = nodes.in_cluster_mode(2);
    assert_eq!(follower.run("GET foo"), to_first);
    assert!(follower.run("ROLE").starts_with("[slave 127.0.0.1"));
    let transaction = follower.run("MULTI;SET foo 2;EXEC");
    assert!(transaction.starts_with(&format!("OK, {to_first}, EXECABORT")), "{transaction}");
    assert_eq!(
        follower.run("READONLY;GET foo;SET foo 2;READWRITE;GET foo"),
        format!("OK, 1, {to_first}, OK, {to_first}")
    );
    assert_eq!(follower.run("CLUSTER COUNTKEYSINSLOT 12182"), "2");
    assert_eq!(follower.run("CLUSTER GETKEYSINSLOT 5061 10"), "[bar]");
    assert_eq!(
        follower.run("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 2"),
        "[[12182 [key-count 2]] [5061 [key-count 1]]]"
    );

    nodes.cluster.kill_node(1);
    let reply = follower.run("GET foo");
    assert!(reply == "1" || reply == to_third, "{reply}");
    let dead = format!(":{}@0 slave,fail ", nodes.cluster_ports[0]);
    assert!(follower.run("CLUSTER NODES").contains(&dead));
    let Reply::Array(ranges) = follower.call(&["CLUSTER", "SLOTS"]) else { panic!() };
    let [Reply::Array(range)] = &ranges[..] else { panic!("{ranges:?}") };
    assert_eq!(range[..2], [Reply::Integer(0), Reply::Integer(16383)]);
    assert!(range.len() <= 4, "the dead node is listed: {range:?}");
}

#[test]
fn redis_cli_follows_redirections_and_checks_the_cluster() {
    if !squall_test_support::has_program("redis-cli") {
        return;
    }
    let nodes = Nodes::start(&[PATIENT]);
    let redis_cli = |arguments: &[&str]| {
        let output = Command::new("redis-cli").args(arguments).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    let port = nodes.cluster_ports[2].to_string();
    assert_eq!(redis_cli(&["-c", "-p", &port, "SET", "a", "1"]).unwrap(), "OK\n");
    let report = eventually("the check finds both replicas", || {
        let report = redis_cli(&["--cluster", "check", &format!("127.0.0.1:{port}")]);
        // Valkey's program, which also installs itself as redis-cli, says "replicas".
        let report = report.map(|report| report.replace("replicas", "slaves"));
        report.filter(|report| report.contains("1 keys | 16384 slots | 2 slaves"))
    });
    assert!(report.contains("[OK] All 16384 slots covered"), "{report}");
}

#[test]
fn announced_addresses_come_from_their_own_node() {
    let mut nodes = Nodes::start(&[PATIENT]);
    let file = nodes.cluster.config_file();
    let announced = "node0announceip=db.example.com\nnode0announceredisport=1\n\
                     node0announcesentinelport=2\nnode0announceclusterport=3\n";
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + announced).unwrap();
    nodes.cluster.stop_node(1);
    nodes.cluster.start_node(1);
    nodes.cluster.make_leader(1);

    let mut sentinel = nodes.sentinel(2);
    assert_eq!(sentinel.run(GET_MASTER), "[db.example.com 1]");
    assert!(sentinel.run("SENTINEL sentinels mymaster").contains("ip db.example.com port 2 "));
    assert_eq!(nodes.in_cluster_mode(2).run("GET foo"), "MOVED 12182 db.example.com:3");
}
