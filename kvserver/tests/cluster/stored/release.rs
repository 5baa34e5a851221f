//! What a cluster of commit 9930d50 has left behind. Never write it again.
//!
//! That cluster had four nodes, and wrote keys of all types in four rounds. Each round also added a
//! user and a function, changed a setting, and ran scripts whose results depend on the entry's time
//! and on its random numbers. `stored/release-9930d50.tar.gz` has:
//!
//! - `data`: the directories of the nodes, which were killed. Database 0 has four partitions of
//!   three replicas. Rounds 1 to 3 are in the snapshots, and round 4 is only in the logs.
//! - `backup`: a backup after round 3.
//! - `archive`: a snapshot after round 1, and the logs. The split follows round 2.
//! - `rounds.json`: the time after rounds 2 to 4, with the replies that the cluster gave then.

use std::fs;
use std::process::Command;

use serde::Deserialize;

use super::{CLUSTER_ID, extract, restore};
use crate::harness::{Cluster, KVCTL};

const RELEASE: &str = "release-9930d50";
const NEW_ID: &str = "cluster_id=6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b";

#[derive(Deserialize)]
struct Round {
    number: u8,
    /// As `kvctl backup restore --at` accepts it.
    time: String,
    /// Commands for one connection, each with its replies.
    replies: Vec<(String, String)>,
}

impl Round {
    fn load(cluster: &Cluster, number: u8) -> Self {
        let text = fs::read(extract(cluster, RELEASE, "rounds.json")).unwrap();
        let rounds: Vec<Self> = serde_json::from_slice(&text).unwrap();
        rounds.into_iter().find(|round| round.number == number).unwrap()
    }

    /// Checks that a node serves the state after this round.
    fn check(&self, cluster: &Cluster, id: u64) {
        let (mut redis, number) = (cluster.redis(id), self.number);
        assert!(self.replies.len() > 100);
        for (query, reply) in &self.replies {
            assert_eq!(&redis.run(query), reply, "{query} at node {id}, after round {number}");
        }
        let mut user = cluster.redis(id);
        assert!(user.run(&format!("AUTH user{} secret", number + 1)).starts_with("WRONGPASS"));
        assert_eq!(
            user.run(&format!("AUTH user{number} secret;GET {{a}}{number}:string")),
            "OK, ab"
        );
        assert!(user.run("GET other").starts_with("NOPERM"));
    }
}

#[track_caller]
fn assert_is_split(cluster: &Cluster) {
    let list = cluster.kvctl_ok(&["partition", "list"]);
    assert!(list.contains("slots 4096-8191") && list.contains("databases 1-15"), "{list}");
}

#[test]
#[ignore = "long: `make test-long`"]
fn killed_nodes_open_with_their_partitions() {
    let mut cluster = Cluster::prepare_to_grow(4, 4, &[CLUSTER_ID]);
    extract(&cluster, RELEASE, "data");
    let round = Round::load(&cluster, 4);
    let groups = |cluster: &Cluster| [1, 2, 3, 4].map(|id| cluster.groups_on_disk(id));
    let stored_groups = groups(&cluster);
    // The second start reads the snapshots that the first has written.
    for _ in 0..2 {
        cluster.start_all();
        cluster.wait_for_all_features();
        cluster.ids().into_iter().for_each(|id| round.check(&cluster, id));
        assert_is_split(&cluster);
        assert!(cluster.kvctl_ok(&["balance", "plan"]).contains("paused"));
        assert_eq!(groups(&cluster), stored_groups);
        cluster.kvctl_ok(&["check"]);
        cluster.kvctl_ok(&["compact"]);
        cluster.kill_all();
    }
}

#[test]
fn backup_restores_with_its_partitions() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[NEW_ID]);
    restore(&cluster, &extract(&cluster, RELEASE, "backup"));
    cluster.start_all();
    Round::load(&cluster, 3).check(&cluster, 1);
    assert_is_split(&cluster);
}

#[test]
fn archive_restores_to_times_before_and_after_its_split() {
    for number in 2..=4 {
        let mut cluster = Cluster::prepare_to_grow(1, 1, &[NEW_ID]);
        let url = format!("file://{}", extract(&cluster, RELEASE, "archive").display());
        let run = |arguments: &[&str]| {
            let mut kvctl = Command::new(KVCTL);
            kvctl.arg("backup").args(arguments).args(["--from", &url]);
            let output = kvctl.env_remove("SQUALL_BACKUP_KEY").output().unwrap();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
        };
        let (round, backup) =
            (Round::load(&cluster, number), cluster.data_dir().with_file_name("out"));
        run(&["restore", "--at", &round.time, "--out", backup.to_str().unwrap()]);
        assert_eq!(backup.is_dir(), number > 2, "a backup with partitions is a directory");
        restore(&cluster, &backup);
        cluster.start_all();
        round.check(&cluster, 1);
        if number == 4 {
            run(&["verify"]);
        }
    }
}
