//! Every copy of a divided database has each transaction wholly or not at all.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::undo::{entry_of, start, start_at_pace};
use super::*;
use crate::across::exec;
use crate::harness::Redis;
use crate::recover::{index_of, recover};
use crate::split_backup::{beside, renew, restore, save, text};

/// One in each partition.
const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
const CLIENTS: usize = 6;
const TRANSFER: &str = "redis.call('decrby', KEYS[1], 7) redis.call('incrby', ARGV[1], 7)";

/// Runs `work` during transfers, and lends it a function that waits for some more. Each transfer
/// also replaces its client's receipt, a key in any partition.
fn with_transfers<R: Send>(cluster: &Cluster, work: impl FnOnce(&dyn Fn()) -> R + Send) -> R {
    let (count, is_done) = (&AtomicU64::new(0), &AtomicBool::new(false));
    cluster.redis(1).run("MSET a 0 b 0 c 0 d 0");
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let mut redis = cluster.redis(1 + (client % cluster.ids().len()) as u64);
            redis.run(&format!("SET {client}:0 1"));
            scope.spawn(move || {
                for round in (0..).take_while(|_| !is_done.load(Relaxed)) {
                    let [from, to] = [client, round].map(|at| ACCOUNTS[at % 4]);
                    let receipt = format!("DEL {client}:{round};SET {client}:{} 1", round + 1);
                    let transfer = match client % 2 {
                        0 => format!("DECRBY {from} 7;INCRBY {to} 7"),
                        _ => format!("EVAL \"{TRANSFER}\" 1 {from} {to}"),
                    };
                    let reply = exec(&mut redis, &format!("{transfer};{receipt}"));
                    assert!(reply.ends_with(" 1 OK]"), "{reply}");
                    count.fetch_add(1, Relaxed);
                }
            });
        }
        let result = scope.spawn(|| {
            work(&|| {
                let goal = count.load(Relaxed) + 5;
                eventually("transfers succeed", || (count.load(Relaxed) >= goal).then_some(()));
            })
        });
        let result = result.join();
        is_done.store(true, Relaxed);
        result.unwrap()
    })
}

#[track_caller]
fn assert_balanced(redis: &mut Redis) {
    let balances = redis.run("MGET a b c d");
    let amounts = balances.trim_matches(['[', ']']).split(' ');
    assert_eq!(amounts.map(|it| it.parse::<i64>().unwrap()).sum::<i64>(), 0, "{balances}");
    let receipts = redis.run("KEYS *:*");
    assert_eq!(receipts.split(' ').count(), CLIENTS, "{receipts}");
}

/// Each client has exactly one receipt.
#[track_caller]
fn assert_whole(backup: &Path) {
    let content = squall_kvserver::export::open(backup, &mut |_| ()).unwrap();
    let mut initials = Vec::from_iter(content.keys().map(|(_, key)| key[0]));
    initials.sort();
    assert_eq!(String::from_utf8(initials).unwrap(), "012345abcd");
}

#[test]
fn transfers_keep_their_sum_in_reads_backups_and_restores() {
    check_moments(2, 3, 4, OFTEN);
}

#[test]
#[ignore = "long: `make test-long`"]
fn transfers_keep_their_sum_in_twenty_restores_around_a_split() {
    // A debug build cannot archive 16 partitions much more often.
    check_moments(20, 5, 8, &["--log-every", "1s"]);
}

fn check_moments(count: u64, nodes: usize, partitions: u32, pace: &[&str]) {
    let archive = Archive::encrypted();
    let (mut cluster, _archiver) =
        start_at_pace(&archive, nodes, &[&format!("partitions={partitions}")], pace);
    let backup = beside(&cluster, "backup");
    let moments_ms = with_transfers(&cluster, |await_more| {
        Vec::from_iter((0..count).map(|round| {
            await_more();
            let moment_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
            assert_balanced(&mut cluster.redis(1 + round % nodes as u64));
            if round % 8 == 0 {
                save(&cluster, &backup);
                assert_whole(&backup);
            } else if round == 12 {
                cluster.split("0", &(2 * partitions).to_string());
            }
            moment_ms
        }))
    });
    archive.wait_for_present();
    renew(&mut cluster, nodes);
    for moment_ms in moments_ms {
        let at = squall_archive::Utc(moment_ms as u64).to_string();
        archive.json(&["restore", "--out", text(&backup), "--at", &at]);
        assert_whole(&backup);
        restore(&cluster, &backup, &[]);
        cluster.start_all();
        assert_balanced(&mut cluster.redis(1));
        cluster.kill_all();
        fs::remove_dir_all(cluster.data_dir()).unwrap();
    }
}

#[test]
fn recovery_leaves_out_whole_transactions() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["partitions=4"]);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    with_transfers(&cluster, |await_more| {
        await_more();
        cluster.redis(1).run("MSET {b}home 1 {a}other 1 {c}third 1");
        await_more();
    });
    let old = &renew(&mut cluster, 1);
    let list = recover(&cluster, 0, old, &["--dry-run", "--list"]);
    let [home, other] = ["MSET {b}home", "MSET {a}other"].map(|piece| index_of(piece, &list));
    let entry = |request: &'_ str| request.split('.').next().unwrap().to_owned();
    let uneven =
        recover(&cluster, 0, old, &["--dry-run", "--uneven", "--stop-before", &entry(home)]);
    assert!(uneven.contains("may have parts of transactions"), "{uneven}");
    for piece in [home, other] {
        for options in [["--skip", piece], ["--stop-before", &entry(piece)]] {
            let _ = fs::remove_dir_all(cluster.data_dir());
            recover(&cluster, 0, old, &options);
            assert_whole(&cluster.data_dir().join("recovered.snap"));
        }
    }
    cluster.start_all();
    assert_balanced(&mut cluster.redis(1));
}

#[test]
fn transaction_is_listed_once_and_undone_in_all_partitions() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &["partitions=4"]);
    let redis = &mut cluster.redis(1);
    assert_eq!(redis.run("MSET a 1 b 2 c 3;DEL a b c"), "OK, 3");
    assert_eq!(exec(redis, "INCR a;INCR b"), "[1 1]");
    let entry = entry_of(&cluster, &archive, "del");
    assert_eq!(archive.json(&["log", "--command", "del"]).len(), 1);
    assert_eq!(archive.json(&["log", "--command", "del", "--match", "a"])[0]["entry"], *entry);
    cluster.kvctl_ok(&["backup", "undo", &entry]);
    assert_eq!(redis.run("MGET a b c"), "[2 3 3]");
}

#[test]
fn undo_reports_a_value_that_has_left_its_partition() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &["partitions=4"]);
    let redis = &mut cluster.redis(1);
    redis.run("RPUSH a good");
    redis.run("LPUSH a bad;RENAME a b");
    let [rename, push] = ["rename", "lpush"].map(|name| entry_of(&cluster, &archive, name));
    assert_eq!(archive.json(&["log", "--command", "rename"])[0]["keys"][0], "a");
    let incomplete = cluster.kvctl(&["backup", "undo", &push]);
    assert_eq!(incomplete.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&incomplete.stderr).contains("was copied or renamed"));
    cluster.kvctl_ok(&["backup", "undo", &push, &rename]);
    assert_eq!(redis.run("LRANGE a 0 -1;EXISTS b"), "[good], 0");
}
