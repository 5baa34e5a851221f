//! Imports into a store with partitions, and exports from it.

use squall_api::partitions::Operation;

use super::moving_out::start_export;
use super::sync::save_with_cli;
use super::*;

#[test]
fn files_move_in_and_out_with_all_partitions() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::single_node(SMALL_LIMITS), RedisServer::filled());
    cluster.split("0", "3");
    source.client.run("SAVE");
    cluster.kvctl_ok(&["import", &source.file()]);
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());
    assert_eq!(save_with_cli(cluster.redis_address(1), "--rdb").content(), source.content());

    // A large key comes back under a temporary name.
    let backup = source.dir.path().join("backup").display().to_string();
    cluster.kvctl_ok(&["snapshot", "save", &backup]);
    assert_eq!(cluster.redis(1).run("FLUSHALL"), "OK");
    cluster.kvctl_ok(&["backup", "bring-back", &backup]);
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());

    let settings = source.dir.path().join("redis.conf");
    std::fs::write(&settings, "maxmemory 1gb\nuser app on >secret ~* +@all\n").unwrap();
    cluster.kvctl_ok(&["import", settings.to_str().unwrap()]);
    let replies = cluster.redis(1).run("AUTH app secret;CONFIG GET maxmemory");
    assert_eq!(replies, "OK, [maxmemory 1073741824]");
}

#[test]
fn live_import_divides_commands_or_stops() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::single_node(&[]), RedisServer::filled());
    cluster.split("0", "3");
    let import = Migration::import(&cluster, &mut source, "+config", &[]);
    let writes = "MSET a 1 b 2 c 3 d 4;MULTI;INCR a;DEL b c;SELECT 2;MSETNX a 1 b 2;SELECT 0;EXEC;\
        SMOVE set other a;UNLINK list hash;SET lease v EX 9000;RENAME d {d}moved";
    source.client.run(writes);
    eventually("the last write arrives", || {
        (cluster.redis(1).run("EXISTS {d}moved") == "1").then_some(())
    });
    source.client.run("RENAME a b");
    eventually("a write crosses slots", || (cluster.redis(1).run("GET b") == "2").then_some(()));
    source.client.run("SWAPDB 0 2");
    assert_eq!(import.exit_code(), Some(2));
    source.client.run("SWAPDB 0 2");
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());

    source.client.run("RENAME b a;CONFIG SET notify-keyspace-events AKE");
    let address = source.address.to_string();
    let content = source.content();
    cluster.kvctl_ok(&["import", "--from", &address, "--scan", "--flush", "--switch-over"]);
    assert_eq!(RedisServer::exported_from(&cluster).content(), content);
}

#[test]
fn export_follows_through_splits_and_reconnections() {
    if !has_redis() {
        return;
    }
    let (cluster, mut target) = (Cluster::single_node(&[]), RedisServer::start());
    let mut redis = cluster.redis(1);
    let mut write_and_wait = |target: &mut RedisServer, round: u32| {
        let keys = || (0..20).map(|key| format!("key:{key}"));
        redis.run(&Vec::from_iter(keys().map(|key| format!("RPUSH {key} {round}"))).join(";"));
        let last = Vec::from_iter(keys().map(|key| format!("LINDEX {key} -1"))).join(";");
        let expected = redis.run(&last);
        eventually("the target follows", || (target.client.run(&last) == expected).then_some(()));
    };
    let mut export = start_export(&cluster, target.address, &[]);
    write_and_wait(&mut target, 1);
    cluster.split("0", "3");
    write_and_wait(&mut target, 2);
    // Each partition resumes from its own revision, without a new copy.
    export.signal(Signal::SIGSTOP);
    cluster.redis(1).run("DEL key:1;DEL key:2;DEL key:3;SELECT 7;SET own 1");
    target.client.run("CLIENT KILL TYPE normal");
    export.signal(Signal::SIGCONT);
    write_and_wait(&mut target, 3);
    export.expect("following");
    export.signal(Signal::SIGUSR1);
    assert_eq!(export.expect("verified")["keys"], 21);
    export.expect("switched");
    assert_eq!(export.exit_code(), Some(0));
    assert!(cluster.redis(1).run("SET key:1 v").contains("READONLY"));
}

#[test]
fn export_uses_the_only_node_with_every_partition() {
    if !has_redis() {
        return;
    }
    let cluster = Cluster::start(&["partitions=2", "replicas=1"]);
    let overview = cluster.wait_for_balance();
    cluster.admin().operate(Operation::Pause).unwrap();
    for view in overview.partitions.iter().filter(|view| view.seats[0].node != 3) {
        let (group, from) = (view.partition.group, view.seats[0].node);
        cluster.admin().operate(Operation::Move { group, from, to: 3 }).unwrap();
    }
    eventually("node 3 has all partitions", || {
        let overview = cluster.admin().overview().ok()?;
        overview.partitions.iter().all(|view| view.seats.len() == 1).then_some(())
    });
    assert_eq!(cluster.redis(1).run("SET a 1;SET b 2;SELECT 7;SET c 3"), "OK, OK, OK, OK");
    let mut target = RedisServer::start();
    cluster.kvctl_ok(&["export", "--to", &target.address.to_string(), "--switch-over"]);
    assert_eq!(target.client.run("MGET a b;SELECT 7;GET c"), "[1 2], OK, 3");
}

#[test]
fn export_takes_each_partition_from_a_node_that_has_it_and_is_not_repeated() {
    if !has_redis() {
        return;
    }
    let cluster = Cluster::start(&["partitions=4", "replicas=1"]);
    let overview = cluster.wait_for_balance();
    cluster.admin().operate(Operation::Pause).unwrap();
    let (mut redis, mut target) = (cluster.redis(1), RedisServer::start());
    let mut write_and_wait = |target: &mut RedisServer| {
        let keys = || (0..20).map(|key| format!("key:{key}"));
        let expected =
            redis.run(&Vec::from_iter(keys().map(|key| format!("INCR {key}"))).join(";"));
        let all = Vec::from_iter(keys().map(|key| format!("GET {key}"))).join(";");
        eventually("the target follows", || (target.client.run(&all) == expected).then_some(()));
    };
    let address = &target.address.to_string();
    assert!(cluster.kvctl_ok(&["export", "--to", address, "--dry-run"]).contains("delete 0 keys"));
    let mut export = start_export(&cluster, target.address, &[]);
    write_and_wait(&mut target);
    let (group, from) =
        (overview.partitions[0].partition.group, overview.partitions[0].seats[0].node);
    cluster.admin().operate(Operation::Move { group, from, to: from % 3 + 1 }).unwrap();
    eventually("the replica has left", || {
        (!cluster.groups_on_disk(from).contains(&group.into())).then_some(())
    });
    write_and_wait(&mut target);
    export.signal(Signal::SIGUSR1);
    while export.next_event()["event"] != "switched" {}
    assert_eq!(export.exit_code(), Some(0));

    target.client.run("SET live 1");
    cluster.kvctl_fails(
        &["export", "--to", address, "--flush", "--switch-over"],
        1,
        "is read-only",
    );
    assert_eq!(target.client.run("DBSIZE"), "21");
}

#[test]
fn import_is_not_repeated_after_its_switch_over() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::single_node(&[]), RedisServer::start());
    source.client.run("SET old 1");
    let import = ["import", "--from", &source.address.to_string(), "--flush", "--switch-over"];
    cluster.kvctl_ok(&import);
    cluster.redis(1).run("SET live 1");
    cluster.kvctl_fails(&import, 1, "the source refuses writes");
    assert_eq!(cluster.redis(1).run("DBSIZE"), "2");
}

#[test]
fn export_names_what_some_servers_cannot_load() {
    let (cluster, dir) = (Cluster::single_node(&[]), tempfile::tempdir().unwrap());
    let library = "#!lua name=shop\nserver.register_function('one', function() return 1 end)";
    cluster.redis(1).call(&["FUNCTION", "LOAD", library]);
    cluster.redis(1).call(&["XADD", "orders", "*", "body", &"x".repeat(16_378)]);
    cluster.redis(1).call(&["XADD", "other", "*", "body", &"x".repeat(16_379)]);
    let said = cluster.kvctl_ok(&["export", dir.path().join("dump.rdb").to_str().unwrap()]);
    let names = ["\"shop\"", "\"orders\"", "\"other\"", "7.0 or later"];
    assert_eq!(names.map(|name| said.contains(name)), [true, true, false, false], "{said}");
}
