//! More nodes than replicas: growth, a lost node and drains under load, and the clients of a node
//! that lacks their partition.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use squall_api::partitions::{AssignmentState, GroupId, NodeState, Operation, Overview};
use squall_client::execute::ExecuteFailure;
use squall_client::{KvClient, KvClientError};

use crate::harness::history::Clients;
use crate::harness::load::Load;
use crate::harness::{Cluster, Redis, Reply, eventually};

/// The default would change with the nodes of the file.
const ID: &str = "cluster_id=000102030405060708090a0b0c0d0e0f";

/// Waits until rebalancing has ended, and each running node has only the files of its replicas.
fn wait_for_cleanup(cluster: &Cluster) -> Overview {
    let overview = cluster.wait_for_balance();
    for id in cluster.running() {
        let held = overview.partitions.iter().filter(|it| it.seats.iter().any(|it| it.node == id));
        let held = BTreeSet::from_iter(held.map(|view| u8::from(view.partition.group)));
        eventually("the node has deleted the others", || {
            (cluster.groups_on_disk(id) == held).then_some(())
        });
    }
    overview
}

/// Starts four nodes, whose database 0 is whole in a partition of three replicas.
fn start_with_a_node_to_spare(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_to_grow(4, 4, settings);
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster.kvctl_ok(&["database", "split", "0"]);
    cluster
}

/// The partition of database 0.
struct Place {
    group: GroupId,
    leader: u64,
    followers: Vec<u64>,
    /// The node without a replica.
    spare: u64,
}

impl Place {
    /// Also pauses the balancer, so that it stays so.
    fn find(cluster: &Cluster) -> Self {
        wait_for_cleanup(cluster);
        cluster.admin().operate(Operation::Pause).unwrap();
        let overview = wait_for_cleanup(cluster);
        let view = overview.partitions.iter().find(|it| it.partition.scope.has(0, 0)).unwrap();
        let (leader, nodes) =
            (view.leader.unwrap(), Vec::from_iter(view.seats.iter().map(|it| it.node)));
        Self {
            group: view.partition.group,
            leader,
            followers: nodes.iter().copied().filter(|id| *id != leader).collect(),
            spare: cluster.ids().into_iter().find(|id| !nodes.contains(id)).unwrap(),
        }
    }

    fn begin_move(&self, cluster: &Cluster, from: u64, to: u64) {
        cluster.admin().operate(Operation::Move { group: self.group, from, to }).unwrap();
    }

    fn finish_move(&self, cluster: &Cluster) -> Vec<u64> {
        let overview =
            cluster.wait_for_overview("the move ends", |it| it.moving().next().is_none());
        let view = overview.partitions.iter().find(|view| view.partition.group == self.group);
        view.unwrap().seats.iter().map(|seat| seat.node).collect()
    }
}

fn wait_until_blocked(cluster: &Cluster, id: u64) {
    eventually("the client is blocked", || {
        cluster.redis(id).run("INFO clients").contains("blocked_clients:1").then_some(())
    });
}

#[test]
#[ignore = "long: `make test-long`"]
fn cluster_grows_loses_a_node_and_shrinks_under_load() {
    let settings = [ID, "partitions=8", "lost_after_ms=3000"];
    let mut cluster = Cluster::prepare_to_grow(6, 3, &settings);
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("DEBUG POPULATE 20000 filler 200"), "OK");
    let before = wait_for_cleanup(&cluster).nodes[0].bytes;
    let addresses = |cluster: &Cluster, ids: &[u64]| {
        Vec::from_iter(ids.iter().map(|id| cluster.redis_address(*id)))
    };
    let clients = Clients::start(&addresses(&cluster, &[1, 2, 3]));

    cluster.write_config_of(6, &settings);
    for id in 4..=6 {
        cluster.start_node_to_join(id);
        cluster.kvctl_ok(&["member", "add", &id.to_string()]);
    }
    let load = Load::start(&cluster);
    let grown = wait_for_cleanup(&cluster);
    let all_bytes: u64 = grown.partitions.iter().map(|view| view.bytes).sum();
    assert!(all_bytes >= before);
    for node in &grown.nodes {
        assert!(node.bytes * 10 <= all_bytes * 6 && (1..=2).contains(&node.leaders), "{node:?}");
    }

    // It votes in the root, which must replace it, too.
    clients.use_nodes(&addresses(&cluster, &[2, 3, 4, 5]));
    clients.wait_for_operations(200);
    cluster.kill_node(1);
    cluster.wait_for_overview("the node is lost, and has nothing", |overview| {
        let lost = overview.node(1).unwrap();
        lost.state == NodeState::Lost && lost.replicas == 0 && !lost.votes_in_root
    });
    let healed = wait_for_cleanup(&cluster);
    assert_eq!(healed.nodes.iter().filter(|node| node.votes_in_root).count(), 3);
    cluster.kvctl_ok(&["node", "forget", "1"]);

    cluster.kvctl_ok(&["node", "drain", "6", "--wait"]);
    load.wait_for_rounds(&[2, 3, 4, 5, 6], 3);
    let record = load.stop();
    assert_eq!([2, 3, 4, 5, 6].map(|id| record.in_doubt(id)), [0; 5]);
    cluster.kvctl_ok(&["node", "forget", "6"]);
    assert_eq!(cluster.wait_for_node(6).code(), Some(3));
    let shrunk = wait_for_cleanup(&cluster);
    assert_eq!(Vec::from_iter(shrunk.nodes.iter().map(|node| node.id)), [2, 3, 4, 5]);
    clients.wait_for_operations(100);
    assert_eq!(clients.errors(), Vec::<String>::new());
    clients.check();

    cluster.kill_all();
    (2..=5).for_each(|id| cluster.start_node(id));
    record.check(&cluster, &[2, 5]);
    let Reply::Array(fillers) = cluster.redis(4).call(&["KEYS", "filler:*"]) else { panic!() };
    assert_eq!(fillers.len(), 20000);
}

/// The clients of one node that depend on the events of a partition.
struct Listeners {
    node: u64,
    blocked: Redis,
    subscriber: Redis,
    cache: Redis,
    reader: Redis,
    watcher: Redis,
    seen: i64,
    round: u32,
}

impl Listeners {
    fn connect(cluster: &Cluster, node: u64) -> Self {
        let [blocked, mut subscriber, mut cache, mut reader, mut watcher] =
            [node; 5].map(|id| cluster.redis(id));
        assert_eq!(
            subscriber.run("SUBSCRIBE __keyspace@0__:key"),
            "[subscribe __keyspace@0__:key 1]"
        );
        let id = cache.run("CLIENT ID");
        cache.run("SUBSCRIBE __redis__:invalidate");
        assert_eq!(reader.run(&format!("CLIENT TRACKING ON REDIRECT {id}")), "OK");
        let seen = watcher.call(&["REVISION"]).integer();
        Self { node, blocked, subscriber, cache, reader, watcher, seen, round: 0 }
    }

    /// A change of the leader or of the node's replica flushes the cache, so it may take repeats.
    fn cache_the_key(&mut self) {
        loop {
            self.reader.run("GET key");
            if self.cache.run("PING") == "[pong ]" {
                return;
            }
            while self.cache.next() != "[pong ]" {}
        }
    }

    /// Checks that each gets the next change, once, if `meanwhile` happens while they wait for it.
    fn check(&mut self, cluster: &mut Cluster, writer: u64, meanwhile: impl FnOnce(&mut Cluster)) {
        self.round += 1;
        let (round, seen) = (self.round, self.seen);
        self.blocked.send(b"BLPOP queue 0\r\n").unwrap();
        wait_until_blocked(cluster, self.node);
        self.watcher.send(format!("CHANGES {seen} KEY key BLOCK 0\r\n").as_bytes()).unwrap();
        meanwhile(cluster);
        self.cache_the_key();
        let write = format!("SET key {round};RPUSH queue job{round}");
        assert_eq!(cluster.redis(writer).run(&write), "OK, 1");

        assert_eq!(self.blocked.next(), format!("[queue job{round}]"));
        assert_eq!(self.subscriber.next(), "[message __keyspace@0__:key set]");
        assert_eq!(self.subscriber.run("PING"), "[pong ]");
        // The key, or a late flush.
        assert!(self.cache.next().starts_with("[message __redis__:invalidate "));
        let Reply::Array(page) = self.watcher.receive().unwrap() else { panic!() };
        let Reply::Array(changes) = &page[1] else { panic!() };
        let [Reply::Array(change)] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(change[3].text(), round.to_string());
        self.seen = page[0].integer();
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn node_serves_a_partition_that_it_lacks_also_through_moves_and_a_failover() {
    let mut cluster = start_with_a_node_to_spare(&[]);
    let place = Place::find(&cluster);
    let Place { spare, leader, .. } = place;
    let mut redis = cluster.redis(spare);
    assert_eq!(
        redis.run("CONFIG SET notify-keyspace-events KE$;SET key 0;WAIT 3 100"),
        "OK, OK, 2"
    );
    assert_eq!(
        redis.run("WATCH a;MULTI;MSET a 1 b 2;INCR b;EXEC"),
        "OK, OK, QUEUED, QUEUED, [OK 3]"
    );
    let digest = redis.run("SCRIPT LOAD \"return redis.call('INCR', KEYS[1])\"");
    assert_eq!(redis.run(&format!("EVALSHA {digest} 1 a;DBSIZE;WAITAOF 1 2 0")), "2, 3, [1 2]");
    assert!(redis.run("INFO keyspace").contains("db0:keys=3,"));
    assert_eq!(redis.run("ACL SETUSER u on nopass +@all ~a"), "OK");
    let refusal =
        cluster.redis(spare).run("AUTH u x;GET a;EVAL \"return redis.call('GET','b')\" 0");
    assert!(refusal.starts_with("OK, 2, ") && refusal.contains("ermission"), "{refusal}");

    let mut listeners = Listeners::connect(&cluster, spare);
    let [follower, other] = place.followers[..] else { panic!() };
    listeners.check(&mut cluster, other, |_| {});
    listeners.check(&mut cluster, other, |cluster| {
        place.begin_move(cluster, follower, spare);
        assert!(place.finish_move(cluster).contains(&spare));
    });
    listeners.check(&mut cluster, other, |cluster| {
        place.begin_move(cluster, spare, follower);
        assert!(!place.finish_move(cluster).contains(&spare));
    });
    listeners.check(&mut cluster, other, |cluster| cluster.kill_node(leader));
}

#[test]
#[ignore = "long: `make test-long`"]
fn interrupted_move_is_undone_or_finished() {
    let mut cluster =
        start_with_a_node_to_spare(&["move_bytes_per_second=256kb", "lost_after_ms=2000"]);
    // They are in the log alone, which would go at full speed.
    let (mut redis, value) = (cluster.redis(1), "v".repeat(5000));
    (0..100).for_each(|n| assert_eq!(redis.run(&format!("SET {n} {value}")), "OK"));
    let place = Place::find(&cluster);
    let Place { spare, leader, .. } = place;
    let before = place.finish_move(&cluster);
    let wait_for_copy = |cluster: &Cluster| {
        cluster.wait_for_overview("the copy is on its way", |overview| {
            let mut seats = overview.moving().flat_map(|view| &view.seats);
            seats.any(|seat| {
                seat.state == AssignmentState::Joining
                    && seat.transfer.is_some_and(|it| it.sent_bytes > 0)
            })
        })
    };

    let cancel = ["partition", "cancel", &place.group.to_string()];
    cluster.kvctl_fails(&cancel, 2, "is not moving");
    place.begin_move(&cluster, leader, spare);
    wait_for_copy(&cluster);
    cluster.kvctl_ok(&cancel);
    assert_eq!(place.finish_move(&cluster), before);

    place.begin_move(&cluster, leader, spare);
    wait_for_copy(&cluster);
    cluster.kill_node(spare);
    assert_eq!(place.finish_move(&cluster), before);
    cluster.start_node(spare);
    eventually("the node deletes the part that it has", || {
        (!cluster.groups_on_disk(spare).contains(&place.group.into())).then_some(())
    });

    place.begin_move(&cluster, leader, spare);
    wait_for_copy(&cluster);
    cluster.kill_all();
    cluster.start_all();
    let after = place.finish_move(&cluster);
    assert!(after.len() == 3 && after.contains(&spare) && !after.contains(&leader), "{after:?}");
    assert_eq!(cluster.redis(leader).run("DBSIZE"), "100");
}

#[test]
fn move_is_undone_if_its_target_cannot_create_the_files() {
    let cluster = start_with_a_node_to_spare(&[]);
    let place = Place::find(&cluster);
    let before = place.finish_move(&cluster);
    let group = u8::from(place.group);
    eventually("the node has no replica", || {
        (!cluster.groups_on_disk(place.spare).contains(&group)).then_some(())
    });
    std::fs::write(cluster.node_dir(place.spare).join(format!("group-{group}")), "").unwrap();
    place.begin_move(&cluster, place.leader, place.spare);
    assert_eq!(place.finish_move(&cluster), before);
}

#[test]
#[ignore = "long: `make test-long`"]
fn limits_on_memory_count_the_cluster_or_the_fullest_node() {
    let settings = ["partitions=2", "replicas=1", "memory_bytes_max=3mb"];
    let mut cluster = Cluster::prepare_to_grow(3, 3, &settings);
    cluster.start_all();
    wait_for_cleanup(&cluster);
    // Each node has one partition. The keys of each tag are in another.
    let fill = |tag: &str| {
        let (mut redis, value) = (cluster.redis(1), "v".repeat(50_000));
        (0..100)
            .take_while(|n| redis.run(&format!("SETRANGE {{{tag}}}{n} 0 {value}")) == "50000")
            .count()
    };
    let stored = ["a", "b"].map(fill);
    assert!(stored.iter().all(|count| (50..70).contains(count)), "{stored:?}");
    eventually("`INFO` shows the two full nodes at their limit, and not twice above it", || {
        let is_at_limit = |id: &u64| {
            let info = cluster.redis(*id).run("INFO memory");
            let field = |name: &str| info.split(name).nth(1)?.lines().next()?.parse::<u64>().ok();
            let (used, limit) = (field("used_memory:").unwrap(), field("\nmaxmemory:").unwrap());
            // Until the reports arrive, a node counts only its own partition.
            let counts_both = used > 50_000 * stored.iter().sum::<usize>() as u64;
            counts_both && (limit..limit * 3 / 2).contains(&used)
        };
        (cluster.ids().into_iter().filter(is_at_limit).count() == 2).then_some(())
    });

    let mut redis = cluster.redis(2);
    assert_eq!(redis.run("SELECT 1;SET small 1;CONFIG SET maxmemory 4mb"), "OK, OK, OK");
    eventually("the third partition counts the others", || {
        redis.run("SET small 2").starts_with("OOM").then_some(())
    });
}

#[test]
#[ignore = "long: `make test-long`"]
fn learner_that_was_forgotten_while_away_exits_when_it_returns() {
    let mut cluster = Cluster::prepare_to_grow(4, 3, &[ID, "partitions=2"]);
    cluster.start_all();
    cluster.write_config_of(4, &[ID, "partitions=2"]);
    cluster.start_node_to_join(4);
    cluster.kvctl_ok(&["member", "add", "4"]);
    assert!(wait_for_cleanup(&cluster).node(4).is_some_and(|node| node.replicas > 0));
    cluster.kill_node(4);
    cluster.kvctl_ok(&["node", "forget", "4"]);
    wait_for_cleanup(&cluster);
    cluster.start_node(4);
    assert_eq!(cluster.wait_for_node(4).code(), Some(3));
}

#[test]
fn node_that_is_not_added_yet_does_not_hold_a_client() {
    let mut cluster = Cluster::prepare_to_grow(2, 1, &[ID, "partitions=2"]);
    cluster.write_config_of(2, &[ID, "partitions=2"]);
    cluster.start_node_to_join(2);
    let mut config = cluster.config();
    config.nodes.retain(|node| node.id == 2);
    let client = KvClient::new(&config).unwrap().with_timeout(Duration::from_secs(1));
    eventually("the node responds that it knows no leader", || match client.get("key") {
        Err(KvClientError::NoLeader { last: ExecuteFailure::NotLeader { .. }, .. }) => Some(()),
        _ => None,
    });
}

/// A power loss can undo the deletion of the directory, and keep that of its marker.
#[test]
fn start_deletes_what_is_left_of_a_group_that_has_split() {
    let mut cluster = Cluster::single_node(&[]);
    cluster.kvctl_ok(&["database", "split", "0"]);
    let before = cluster.groups_on_disk(1);
    cluster.split("0", "2");
    let parent = eventually("the node has deleted the parent", || {
        let parent = before.difference(&cluster.groups_on_disk(1)).next().copied()?;
        let names = fs::read_dir(cluster.node_dir(1)).unwrap().flatten().map(|it| it.file_name());
        let markers = names.filter(|name| name.to_string_lossy().starts_with("partition-"));
        (markers.count() == 3).then_some(parent)
    });
    cluster.kill_all();
    fs::create_dir_all(cluster.node_dir(1).join(format!("group-{parent}/wal"))).unwrap();
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("DBSIZE"), "0");
    assert!(!cluster.groups_on_disk(1).contains(&parent));
}
