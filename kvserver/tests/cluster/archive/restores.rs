//! A restore equals the cluster's state at that entry, and undoes a mistake.

use super::*;
use crate::harness::mixed_load::MixedLoad;
use crate::harness::{Redis, Reply};

const MOMENTS: u64 = 20;

/// The replicas' state after one entry.
struct Moment {
    index: u64,
    checksum: String,
}

impl Moment {
    /// Has the nodes compute their checksums at a new entry, amid those of the load.
    fn take(cluster: &Cluster) -> Self {
        let id = fastrand::choice(cluster.running()).unwrap();
        let (mut redis, mark) = (cluster.redis(id), fastrand::u32(1..));
        eventually("the check is in the log", || {
            (redis.call(&["CHECK", &mark.to_string()]) == Reply::ok()).then_some(())
        });
        let check = eventually("the node has the checksum", || {
            Some(cluster.status(id)?["check"].take()).filter(|check| check["number"] == mark)
        });
        Self {
            index: number(&check["index"]),
            checksum: check["checksum"].as_str().unwrap().into(),
        }
    }
}

fn pause_at_random(ms_max: u64) {
    thread::sleep(Duration::from_millis(fastrand::u64(..ms_max)));
}

#[test]
#[ignore = "long: `make test-long`"]
fn random_moments_restore_through_failovers_and_kills() {
    const OPTIONS: &[&str] = &["--log-every", "200ms", "--snapshot-every", "2s"];
    let (mut cluster, archive) = (Cluster::start_with_all_features(), Archive::encrypted());
    let mut archiver = archive.start(&cluster, OPTIONS);
    archive.wait_for_present();
    let load = MixedLoad::start(&cluster);
    let (mut moments, mut killed) = (Vec::new(), None);
    for round in 0..MOMENTS {
        pause_at_random(300);
        if fastrand::bool() {
            drop(archiver);
            pause_at_random(200);
            archiver = archive.start(&cluster, OPTIONS);
        }
        match round % 7 {
            2 => cluster.kill_node(*killed.insert(cluster.wait_for_leader())),
            4 => cluster.start_node(killed.take().unwrap()),
            _ => {}
        }
        if round == MOMENTS - 2 {
            set_large_value(&mut cluster.redis(cluster.wait_for_leader()));
        }
        moments.push(Moment::take(&cluster));
    }
    load.finish();
    archive.wait_for_present();
    archiver.stop();
    cluster.kill_all();

    let report = archive.verify();
    assert!(report["periods"] == 1 && number(&report["compared_snapshots"]) > 0, "{report}");
    let before = |index: u64| archive.restore(&["--before", &index.to_string()]);
    for Moment { index, checksum } in moments {
        let by_entry = before(index + 1);
        assert_eq!((by_entry.index, by_entry.checksum()), (index, checksum));
        let by_time = archive.restore(&["--at", &time(by_entry.time_ms)]);
        assert_eq!(by_time.time_ms, by_entry.time_ms);
        // Later entries may have the same millisecond.
        assert!(by_time.index >= index);
        let expected = if by_time.index == index { by_entry } else { before(by_time.index + 1) };
        assert!(by_time.state == expected.state, "entry {}", by_time.index);
    }
}

/// Sets a value that a node sends to the backup process in several parts.
fn set_large_value(redis: &mut Redis) {
    let value = String::from_iter(std::iter::repeat_with(fastrand::alphanumeric).take(1001));
    let value = value.repeat(11_000);
    eventually("the value is set", || {
        (redis.call(&["SET", "large", &value]) == Reply::ok()).then_some(())
    });
}

#[test]
fn log_warns_of_earlier_writes_in_the_request_of_a_mistake() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    let (mut redis, archiver) = (cluster.redis(1), archive.start(&cluster, OFTEN));
    archive.wait_for_present();
    redis.run("FLUSHDB");
    redis.run("MULTI;INCR counter;GET counter;INCR counter;FLUSHALL;EXEC");
    archiver.stop();
    let warnings = |name| String::from_utf8(archive.kvctl(&["log", "--command", name]).stderr);
    assert!(warnings("flushal").unwrap().contains("there is no command flushal"));
    assert!(warnings("acl,ACL deluser").unwrap().contains("no write matches"));
    let end = warnings("flushdb").unwrap();
    assert!(end.starts_with("kvctl: the archive reaches 2") && end.lines().count() == 1, "{end}");
    assert!(warnings("flushall").unwrap().ends_with(&format!("or transaction: 2\n{end}")));
    assert_eq!(archive.kvctl(&["log", "--command", "flushdb", "--limit", "1"]).stderr, b"");
}

/// Returns the arguments of the `kvctl` commands in one section of the manual.
fn commands_of(section: &str) -> Vec<&'static str> {
    let page = include_str!("../../../../docs/backups.md");
    let text = page.split("\n## ").find(|text| text.starts_with(section)).unwrap();
    let lines = text.lines().map(|line| line.trim_start_matches([' ', '$']));
    lines.filter_map(|line| line.strip_prefix("kvctl ")?.split('#').next()).collect()
}

#[test]
fn flushall_is_undone_with_the_commands_of_the_manual() {
    const QUERY: &str = "SELECT 0;GET string;PEXPIRETIME string;LRANGE list 0 -1;\
        SELECT 5;HGET hash a;ZSCORE zset a;XRANGE stream - +";
    let (cluster, archive) = (Cluster::start_with_all_features(), Archive::plain());
    let dir = archive.scratch.path();
    fs::create_dir(dir.join("squall-data")).unwrap();
    for name in ["cluster.conf", "squall-data/cluster.conf"] {
        fs::copy(cluster.config_file(), dir.join(name)).unwrap();
    }
    let kvctl = |line: &str| {
        let line = line.replace("file:///var/backups/shop", &archive.url());
        let mut command = Command::new(KVCTL);
        command.args(line.split_whitespace()).current_dir(dir).env_remove("SQUALL_BACKUP_KEY");
        command.env("SQUALL_BACKUP_URL", archive.url());
        command
    };
    let [run] = commands_of("Start")[..] else { panic!("one command starts the backups") };
    let [find, undo @ ..] = &commands_of("Undo a FLUSHALL")[..] else { panic!("no commands") };

    let mut redis = cluster.redis(1);
    redis.run("SET string a EX 9000;RPUSH list a b;SET rewritten old");
    let _archiver = Archiver::spawn(kvctl(run).args(OFTEN), dir);
    archive.wait_for_present();
    redis.run("APPEND string b;SELECT 5;HSET hash a 1;ZADD zset 1.5 a;XADD stream * a 1");
    let expected = redis.run(QUERY);
    assert_eq!(redis.run("FLUSHALL;SELECT 0;SET rewritten new"), "OK, OK, OK");
    assert_ne!(redis.run(QUERY), expected);

    let entry = eventually("the log shows the command", || {
        let table = String::from_utf8(kvctl(find).output().unwrap().stdout).unwrap();
        let row = table.lines().find(|row| row.ends_with("FLUSHALL"))?;
        row.split(' ').next().map(String::from)
    });
    for line in undo {
        let output = kvctl(&line.replace("4711", &entry)).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert_eq!(redis.run(QUERY), expected);
    assert_eq!(redis.run("SELECT 0;GET rewritten;DBSIZE"), "OK, new, 3");
}

#[test]
fn import_into_an_empty_cluster_leaves_no_flush_to_find() {
    let ([source, cluster], archive) =
        ([(); 2].map(|()| Cluster::single_node(&[])), Archive::plain());
    let _archiver = archive.start(&cluster, OFTEN);
    archive.wait_for_present();
    source.redis(1).run("SET page 1");
    cluster.kvctl_ok(&["import", "--switch-over", "--from", &source.redis_address(1).to_string()]);
    cluster.redis(1).run("FLUSHALL");
    archive.wait_for_present();
    assert_eq!(archive.json(&["log", "--command", "flushall"]).len(), 1);
}
