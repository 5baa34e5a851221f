//! Restarts a real node of one member in each state of a replica.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, SplitRequest, SplitResponse};
use squall_client::config::{ClusterConfig, ConfigFile};
use squall_hook::spawn_named;
use squall_kvserver_core::command::Call;
use squall_kvserver_frontend::ClientSession;
use squall_resp::Frame;
use squall_rpc::LocalIdentity;

use super::{ReplicaManager, Round};
use crate::node::options::NodeOptions;
use crate::node::partitions::{Partitions, Pending, Startup, files, split};
use crate::node::request::Request;
use crate::node::routing::Dispatcher;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The keys have different partitions after each split.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// A node without ports, whose manager runs only when the test lets it.
struct Node(ReplicaManager);

impl Node {
    fn start(dir: &Path) -> Self {
        let text = "node0ip=127.0.0.1\nnode0port=1\nnode0redisport=2\nnode0adminport=3\n";
        let file = ConfigFile::from(ClusterConfig::parse(Path::new("test.conf"), text).unwrap());
        let settings = &file.cluster.settings;
        let startup = Startup {
            address: file.cluster.address(&file.cluster.nodes[0]),
            dir: dir.into(),
            identity: LocalIdentity {
                cluster_id: settings.handshake_id(),
                node_id: 1,
                feature_level: settings.feature_level_max as u32,
            },
            rpc_metrics: Arc::default(),
            file: Arc::new(file),
        };
        let (partitions, Pending(manager)) =
            Partitions::start(startup, NodeOptions::default()).unwrap();
        partitions.table.replicas().for_each(|replica| partitions.start_tasks_of(&replica));
        let all = partitions.clone();
        spawn_named("splitter", move || split::run(&all));
        spawn_named("balancer", move || crate::node::partitions::balance::run(&partitions));
        Self(manager)
    }

    /// Runs rounds until `is_reached`, which it checks after each.
    fn run_until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !is_reached(self) {
            assert!(started.elapsed() < TIMEOUT, "waited in vain for: {what}");
            if self.0.run_round() != Round::Now {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }

    fn state(&self, group: u8) -> &'static str {
        let group = self.0.groups.get(&GroupId::new(group).unwrap());
        group.map_or("absent", |group| group.state.name())
    }

    fn plan(&mut self, count: usize) {
        let request = SplitRequest { database: 0, count, force: true };
        let is_planned =
            |node: &Self| matches!(node.0.partitions.plan(request), SplitResponse::Planned(_));
        self.run_until("the plan", is_planned);
    }

    /// Runs rounds until database 0 has `count` partitions that serve, and no parent has files.
    fn finish(&mut self, count: usize) {
        self.run_until("the end of the split", |node| {
            let table = &node.0.partitions.table;
            let map = table.root().shared.gauges.placement().map;
            let is_gone =
                |parent: GroupId| parent.is_root() || node.state(parent.into()) == "retired";
            map.current().is_none()
                && map.partitions().len() == count + 1
                && map.partitions().iter().all(|it| node.state(it.group.into()) == "serving")
                && map.splits.iter().all(|split| is_gone(split.parent))
        });
    }

    /// Returns the value of each key after an increment.
    fn increment(&self) -> Vec<Frame> {
        let dispatcher = Dispatcher {
            table: self.0.partitions.table.clone(),
            starts_split: false,
            limits: Default::default(),
            hash_key: 1,
        };
        let connection = &mut ClientSession::new(1, ([127, 0, 0, 1], 1).into());
        let increment = |key: &'static str| {
            let request = Request::write(Call::of("incr", &[key.into()]));
            dispatcher.execute(request, None, connection, &|| true).unwrap().replies.remove(0)
        };
        KEYS.map(increment).into()
    }

    fn stop(self) {
        self.0.partitions.stop();
    }
}

/// Restarts when `group` is in `state`, during the split into `count` partitions.
fn restart_in(count: usize, group: u8, state: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path());
    assert_eq!(node.increment(), vec![Frame::Integer(1); KEYS.len()]);
    node.plan(2);
    if count > 2 {
        node.finish(2);
        node.plan(count);
    }
    node.run_until(state, |node| node.state(group) == state);
    node.stop();

    let mut node = Node::start(dir.path());
    node.plan(count);
    node.finish(count);
    assert_eq!(node.increment(), vec![Frame::Integer(2); KEYS.len()], "{group} was {state}");
    assert_eq!(files::Marker::list(dir.path()).unwrap().len(), count + 1, "{group} was {state}");
    node.stop();
}

#[test]
fn first_split_ends_after_a_restart_in_each_state() {
    for (group, state) in
        [(2, "opened"), (0, "prepared"), (0, "sealed"), (2, "serving"), (0, "released")]
    {
        restart_in(2, group, state);
    }
}

#[test]
fn split_of_a_partition_ends_after_a_restart_in_each_state() {
    for (group, state) in [
        (4, "opened"),
        (2, "prepared"),
        (2, "sealed"),
        (4, "serving"),
        (2, "released"),
        (2, "retired"),
    ] {
        restart_in(4, group, state);
    }
}

/// Splits a new node in two, and has `damage` change its files while it is stopped. Group 2 must
/// then reach `state`, and be there again after another restart. Group 3 must keep serving.
fn restart_after(damage: impl FnOnce(&Path, GroupId), state: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path());
    node.plan(2);
    node.finish(2);
    node.run_until("the root's snapshot", |node| node.0.partitions.table.root().is_saved());
    node.stop();
    damage(dir.path(), GroupId::new(2).unwrap());
    for _ in 0..2 {
        let mut node = Node::start(dir.path());
        let is_routed = |node: &Node| node.0.partitions.table.routes().groups().count() == 3;
        node.run_until(state, |node| node.state(2) == state && is_routed(node));
        while node.0.run_round() == Round::Now {}
        assert_eq!([node.state(2), node.state(3)], [state, "serving"]);
        node.stop();
    }
}

#[test]
fn replica_without_its_log_never_starts() {
    let lose_log = |dir: &Path, group| fs::remove_dir_all(files::group_dir(dir, group)).unwrap();
    restart_after(lose_log, "abandoned");
}

#[test]
fn replica_that_was_deleted_does_not_return_by_an_old_layout() {
    restart_after(|dir, group| files::vacate(dir, group, 0).unwrap(), "removed");
}

#[test]
fn replica_of_a_node_that_has_missed_the_seal_joins() {
    let forget = |dir: &Path, group| {
        files::vacate(dir, group, 0).unwrap();
        fs::remove_file(dir.join(format!("vacated-{group}-0"))).unwrap();
    };
    restart_after(forget, "joining");
}

#[test]
fn split_waits_for_a_child_whose_files_cannot_be_created() {
    let dir = tempfile::tempdir().unwrap();
    let obstacle = files::group_dir(dir.path(), GroupId::new(2).unwrap());
    fs::write(&obstacle, "").unwrap();
    for _ in 0..2 {
        let mut node = Node::start(dir.path());
        node.plan(2);
        node.run_until("closed", |node| node.state(2) == "closed");
        while node.0.run_round() == Round::Now {}
        assert_eq!([node.state(0), node.state(3)], ["serving", "opened"]);
        node.stop();
    }
    fs::remove_file(obstacle).unwrap();
    let mut node = Node::start(dir.path());
    node.finish(2);
    node.stop();
}
