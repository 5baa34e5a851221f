//! `NEXTID` through `KvClient` and `IdSupply`, across failovers and a restore.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use squall_client::{IdSupply, KvClient, KvClientError, Reply};

use crate::harness::{Cluster, TIMEOUT};

fn client(cluster: &Cluster) -> KvClient {
    KvClient::new(&cluster.config()).unwrap().with_timeout(TIMEOUT)
}

#[test]
fn ids_grow_across_a_failover_a_flush_and_a_restart() {
    let mut cluster = Cluster::start_with_all_features();
    let (client, mut end) = (client(&cluster), 0);
    let mut take = || {
        for count in [1, 100, KvClient::ID_RANGE_MAX] {
            let ids = client.next_ids(count).unwrap();
            assert!(ids.start >= end, "{ids:?} after {end}");
            end = ids.end;
        }
    };
    take();
    let leader = cluster.wait_for_leader();
    cluster.kill_node(leader);
    take();
    cluster.start_node(leader);
    client.execute(vec![vec!["FLUSHALL".into()]], false).unwrap();
    cluster.kill_all();
    cluster.start_all();
    take();
    for count in [0, KvClient::ID_RANGE_MAX + 1, u64::MAX] {
        assert!(matches!(client.next_ids(count), Err(KvClientError::Refused(_))), "{count}");
    }
}

#[test]
fn supplies_share_no_id_and_discard_old_ranges() {
    let cluster = Cluster::start_with_all_features();
    let supply = |age_max| IdSupply::new(client(&cluster)).with_age_max(age_max);
    let supplies = [Duration::MAX; 2].map(supply);
    let taken = thread::scope(|scope| {
        let threads = [0, 0, 1, 1].map(|index| {
            let supply = &supplies[index];
            scope.spawn(|| Vec::from_iter((0..20_000).map(|_| supply.next_id().unwrap())))
        });
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(taken.iter().all(|ids| ids.is_sorted()));
    assert_eq!(BTreeSet::from_iter(taken.concat()).len(), 80_000);

    let age_max = Duration::from_millis(50);
    let brief = supply(age_max);
    brief.next_id().unwrap();
    let later = client(&cluster).next_id().unwrap();
    thread::sleep(age_max);
    assert!(supplies[0].next_id().unwrap() < later && brief.next_id().unwrap() > later);

    let bench = ["bench", "--ids", "--clients", "2", "--seconds", "0.1", "--warm-up", "0"];
    assert_eq!(cluster.kvctl_ok(&bench).matches("numbers per second").count(), 3);
}

#[test]
fn restored_cluster_repeats_no_id_from_after_its_backup() {
    let mut cluster = Cluster::start(&["cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33"]);
    cluster.wait_for_all_features();
    // A full range uses up a millisecond. These run ahead of the clock, so both clusters issue
    // numbers for the same milliseconds.
    let take = |cluster: &Cluster, seconds| {
        let (client, command) = (client(cluster), vec!["NEXTID".into(), "16384".into()]);
        let batch = |_| client.execute(vec![command.clone(); 1000], false).unwrap();
        BTreeSet::from_iter((0..seconds).flat_map(batch).map(|reply| match reply {
            Reply::Integer(first) => first,
            reply => panic!("{reply:?}"),
        }))
    };
    let (data, saved) = (cluster.data_dir(), take(&cluster, 20));
    let file = data.with_file_name("backup.snap");
    let file = file.to_str().unwrap();
    cluster.kvctl_ok(&["snapshot", "save", file]);
    let lost = take(&cluster, 1);
    cluster.kill_all();

    fs::rename(&data, data.with_file_name("old-data")).unwrap();
    cluster.write_config("127.0.0.1", &["cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c34"]);
    cluster.kvctl_ok(&["snapshot", "restore", file, "--data-dir", data.to_str().unwrap()]);
    cluster.start_all();
    let new = take(&cluster, 1);
    assert!(new.is_disjoint(&lost) && new.first() > saved.last());
}
