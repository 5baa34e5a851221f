//! Splits databases as `kvctl` does, and states what a divided store owes its clients.

use crate::balance::stored_groups;
use crate::checker::Checker;
use crate::clients::connect;
use crate::cluster::{Cluster, Member};
use crate::plan::Target;
use redis::{RedisResult, cmd};
use squall_api::partitions::{SplitRequest, key_slot};
use squall_kvserver::admin_client::AdminClient;
use std::sync::Arc;
use std::time::Duration;

/// One in each quarter of the slots.
pub const SPREAD_KEYS: [&str; 4] = ["{b}spread", "{c}spread", "{d}spread", "{a}spread"];
/// Those that workloads use.
const DATABASES: [u8; 3] = [0, 3, 5];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for all splits to end without faults. Each of a split's two stages may wait a minute for a
/// member that responds, but cannot follow.
const COMPLETION_MAX: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_millis(200);

/// Requests a split in the background.
pub fn split(cluster: &Arc<Cluster>, database: u8, count: usize) {
    let cluster = Arc::clone(cluster);
    cluster.world.count_fault("split");
    squall_hook::spawn(move || {
        let _running = cluster.requests.read();
        // Some clients use keys of several slots on purpose.
        let request = SplitRequest { database, count, force: true };
        let result = AdminClient::new(&cluster.traffic.config, REQUEST_TIMEOUT).split(request);
        let text = result.map_or_else(|error| error.to_string(), |_| "planned".to_owned());
        cluster.world.note(format!("operator: split database {database} into {count}: {text}"));
    });
}

/// Requires that each node with power writes and reads keys within `limit`, in all partitions that
/// have a majority with power.
pub fn expect_service(cluster: &Cluster, limit: Duration) {
    let until = cluster.world.now() + limit;
    let expect_of = |member: &Member| {
        let id = member.id;
        while let Err(error) = use_all_partitions(cluster, member) {
            if cluster.world.now() > until {
                return cluster.fail(format!("node {id} serves no keys for {limit:?}: {error}"));
            }
            std::thread::sleep(POLL);
        }
        if cluster.world.now() > until {
            cluster.fail(format!("node {id} took more than {limit:?} to serve keys"));
        }
    };
    std::thread::scope(|scope| {
        for member in cluster.working().into_iter().filter(|member| member.host.is_up()) {
            scope.spawn(move || expect_of(member));
        }
    });
}

fn use_all_partitions(cluster: &Cluster, member: &Member) -> RedisResult<()> {
    let connection = &mut connect(&cluster.traffic, member.id as usize - 1)?;
    for database in DATABASES {
        cmd("SELECT").arg(database).exec(connection)?;
        let mut pipeline = redis::pipe();
        for key in SPREAD_KEYS.into_iter().filter(|key| has_majority(cluster, database, key)) {
            pipeline.cmd("SET").arg(key).arg(1).cmd("GET").arg(key);
        }
        if !pipeline.is_empty() {
            pipeline.exec(connection)?;
        }
    }
    Ok(())
}

fn has_majority(cluster: &Cluster, database: u8, key: &str) -> bool {
    let slot = key_slot(key.as_bytes());
    let has_key = |group: &Arc<Checker>| group.partition().scope.has(database, slot);
    let group = cluster.checker.partitions().into_iter().find(has_key);
    let has_power = |id| cluster.find(Target::Node(id)).host.is_up();
    group.and_then(|group| group.membership()).is_none_or(|members| members.has_quorum(has_power))
}

/// Returns a majority of one partition's voters, without which another partition has a majority.
pub fn majority_of_one(cluster: &Cluster) -> Option<Vec<&Arc<Member>>> {
    let groups = cluster.checker.partitions();
    let all = Vec::from_iter(groups.iter().filter_map(|group| group.membership()));
    all.iter().find_map(|members| {
        let mut lost = Vec::from_iter(members.ids().filter(|id| members.is_voter(*id)));
        lost.truncate(lost.len() / 2 + 1);
        let is_any_left = all.iter().any(|other| other.has_quorum(|id| !lost.contains(&id)));
        is_any_left.then(|| lost.into_iter().map(|id| cluster.find(Target::Node(id))).collect())
    })
}

/// Waits until every split has ended, and the nodes have deleted the parents. Returns a
/// failure otherwise.
pub fn require_completion(cluster: &Cluster) -> Option<String> {
    let until = cluster.world.now() + COMPLETION_MAX;
    let mut operator = AdminClient::new(&cluster.traffic.config, REQUEST_TIMEOUT);
    while let Some(rest) = unfinished(cluster, &mut operator) {
        if cluster.world.now() > until {
            return Some(format!("without faults {rest} for {COMPLETION_MAX:?}"));
        }
        std::thread::sleep(POLL);
    }
    None
}

fn unfinished(cluster: &Cluster, operator: &mut AdminClient) -> Option<String> {
    let reports = operator.partition_reports().unwrap_or_default();
    cluster.working().iter().find_map(|member| {
        let id = member.id;
        let Some(report) = reports.get(&id) else { return Some(format!("node {id} is silent")) };
        if let Some(split) = report.map.current() {
            return Some(format!("the split of group {} stays {:?}", split.parent, split.stage));
        }
        let stored = stored_groups(member);
        let kept = cluster.checker.sealed().into_iter().find(|group| stored.contains(group));
        kept.map(|group| format!("node {id} keeps the files of group {group}"))
    })
}
