//! Users and their limits, across nodes, restarts and snapshots.

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, eventually, files_below, http_get};

fn log_in(cluster: &Cluster, node: u64, credentials: &str) -> Redis {
    let mut redis = cluster.redis(node);
    assert_eq!(redis.run(&format!("AUTH {credentials}")), "OK");
    redis
}

#[track_caller]
fn assert_refused(redis: &mut Redis, command: &str, start: &str) {
    let reply = redis.run(command);
    assert!(reply.starts_with(start), "{command}: {reply}");
}

#[test]
fn permissions_hold_on_every_node_and_after_a_snapshot() {
    let mut cluster = Cluster::start_with_all_features();
    let rules = "ACL SETUSER app on >sesame +@all -@dangerous ~app:* &news";
    assert_eq!(cluster.redis(1).run(rules), "OK");
    assert_refused(&mut cluster.redis(1), "ACL SETUSER app (>sesame)", "ERR");
    for _ in 0..2 {
        for node in cluster.ids() {
            let app = &mut log_in(&cluster, node, "app sesame");
            assert_eq!(app.run("SET app:1 x;GET app:1;PUBLISH news x"), "OK, x, 0");
            for command in ["GET other", "FLUSHALL", "SUBSCRIBE other", "PREFIX a", "CHANGES 0"] {
                assert_refused(app, command, "NOPERM");
            }
            let script = r#"EVAL "redis.call('INCR', 'app:n') redis.call('SET', 'other', 1)" 0"#;
            assert_refused(app, script, "ERR ACL failure in script: No permissions to access");
            assert!(app.run(&format!("MULTI;{script};EXEC")).contains("No permissions to access"));
            assert_refused(app, "users 0", "ERR unknown command");
        }
        assert_eq!(cluster.redis(1).run("EXISTS other"), "0");
        cluster.kvctl_ok(&["check"]);
        cluster.kvctl_ok(&["compact"]);
        cluster.kill_all();
        for (path, bytes) in files_below(&cluster.data_dir()) {
            assert_eq!(memchr::memmem::find(&bytes, b"sesame"), None, "{path:?}");
        }
        cluster.start_all();
    }
}

#[test]
fn password_changes_without_a_stop() {
    let cluster = Cluster::start(&["password=old"]);
    cluster.wait_for_all_features();
    let mut admin = log_in(&cluster, 1, "old");
    assert_eq!(admin.run("ACL SETUSER default >new"), "OK");
    let mut connected = log_in(&cluster, 2, "old");
    log_in(&cluster, 3, "new");
    assert_eq!(admin.run("ACL SETUSER default <old"), "OK");
    for node in cluster.ids() {
        assert_refused(&mut cluster.redis(node), "AUTH old", "WRONGPASS");
        assert_refused(&mut cluster.redis(node), "GET a", "NOAUTH");
    }
    assert_eq!(connected.run("SET a 1"), "OK");
    assert_eq!(admin.run("CONFIG SET requirepass third"), "OK");
    assert_eq!(log_in(&cluster, 3, "third").run("GET a"), "1");
    assert_eq!(cluster.kvctl_ok(&["get", "a"]), "1\n");
}

#[test]
fn node_that_missed_a_new_password_serves_no_data_without_it() {
    let mut cluster = Cluster::start_with_all_features();
    cluster.make_leader(1);
    cluster.kill_node(3);
    assert_eq!(cluster.redis(1).run("SET secret 42;CONFIG SET requirepass new"), "OK, OK");
    [1, 2].into_iter().for_each(|node| cluster.signal(node, Signal::SIGSTOP));
    cluster.start_node(3);
    let mut intruder = cluster.redis(3);
    assert_eq!(intruder.run("ECHO in"), "in");
    intruder.send(b"GET secret\r\n").unwrap();
    [1, 2].into_iter().for_each(|node| cluster.signal(node, Signal::SIGCONT));
    let mut reply = intruder.next();
    while reply.starts_with("CLUSTERDOWN") {
        reply = cluster.redis(3).run("GET secret");
    }
    assert!(reply.starts_with("NOAUTH"), "{reply}");
}

#[test]
fn revocation_ends_connections_on_other_nodes() {
    let cluster = Cluster::start_with_all_features();
    let mut admin = cluster.redis(1);
    assert_eq!(admin.run("ACL SETUSER app on nopass +@all ~* &news"), "OK");
    let (mut subscriber, idle) = (log_in(&cluster, 2, "app x"), log_in(&cluster, 3, "app x"));
    assert_eq!(subscriber.run("SUBSCRIBE news"), "[subscribe news 1]");
    assert_eq!(admin.run("ACL SETUSER app resetchannels"), "OK");
    assert_eq!(subscriber.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(admin.run("ACL DELUSER app"), "1");
    assert_eq!({ idle }.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn limits_refuse_one_user_and_are_counted() {
    let cluster = Cluster::start_with_all_features();
    let mut admin = cluster.redis(2);
    let rules = "on nopass +@all ~* requests-per-second=1 connections=1";
    assert_eq!(admin.run(&format!("ACL SETUSER 'a\"b' {rules}")), "OK");
    let mut app = log_in(&cluster, 2, "'a\"b' x");
    assert_refused(&mut cluster.redis(2), "AUTH 'a\"b' x", "LIMIT");
    let refused = app.run(&["INCR n"; 200].join(";")).matches("LIMIT").count();
    assert!(refused > 100, "{refused}");
    assert_eq!(admin.run("GET n"), (200 - refused).to_string());
    drop(app);
    eventually("the connection is free", || {
        admin.run("ACL USAGE 'a\"b'").starts_with("[connections 0").then_some(())
    });

    let rules = "requests-per-second=0 bytes-per-second=100";
    assert_eq!(
        admin.run(&format!("ACL SETUSER 'a\"b' {rules};SETRANGE big 99999 x")),
        "OK, 100000"
    );
    let mut app = log_in(&cluster, 2, "'a\"b' x");
    assert_eq!(app.run("GET big").len(), 100_000);
    assert_refused(&mut app, "GET n", "LIMIT");
    let (_, metrics) = http_get(cluster.admin_address(2), "/metrics").unwrap();
    for (reason, count) in
        [("requests-per-second", refused), ("bytes-per-second", 1), ("connections", 1)]
    {
        let line =
            format!(r#"squall_user_refusals_total{{user="a\"b",reason="{reason}"}} {count}"#);
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
}

#[test]
fn memory_limit_counts_the_keys_of_its_user() {
    let mut cluster = Cluster::start_with_all_features();
    let rules = "ACL SETUSER app on nopass +@all ~app:* memory=10kb";
    let setup = format!("SETRANGE other 99999 x;SETRANGE app:old 5999 x;{rules}");
    assert_eq!(cluster.redis(1).run(&setup), "100000, 6000, OK");
    assert_eq!(log_in(&cluster, 2, "app x").run("SELECT 1;SETRANGE app:new 5999 x"), "OK, 6000");
    // This node counts again from a snapshot, and must decide as the others do.
    cluster.kvctl_ok(&["compact"]);
    cluster.kill_node(3);
    cluster.start_node(3);
    cluster.wait_for_leader();
    let app = &mut log_in(&cluster, 3, "app x");
    for write in ["SET app:a 1", r#"EVAL "redis.call('SET', 'app:a', 1)" 0"#] {
        assert_refused(app, write, "OOM user 'app'");
    }
    assert!(app.run("MULTI;DEL app:old;SET app:a 1;EXEC").contains("OOM"));
    let usage = cluster.redis(3).run("SET other 1;ACL USAGE app");
    assert!(
        usage.starts_with("OK, [connections 1 memory 12") && usage.contains("memory 3 "),
        "{usage}"
    );
    assert_eq!(app.run("DEL app:old;SET app:a 1;FLUSHALL"), "1, OK, OK");
    assert!(cluster.redis(3).run("ACL USAGE app").contains("1 memory 0 "));
    cluster.kvctl_ok(&["check"]);
}

#[test]
#[ignore = "long: `make test-long`"]
fn lower_feature_level_refuses_the_new_commands() {
    let cluster = Cluster::start(&["feature_level_max=4"]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    for command in
        ["ACL SETUSER a", "NEXTID", "CLIENT TRACKING ON", "CONFIG SET maxmemory-policy allkeys-lru"]
    {
        assert_refused(&mut redis, command, "ERR this request needs feature level 5");
    }
    assert_refused(&mut redis, r#"EVAL "redis.call('NEXTID')" 0"#, "ERR Unknown Redis command");
}

#[test]
fn node_without_a_leader_shows_no_data_to_a_user_that_may_be_deleted() {
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=300"]);
    cluster.wait_for_all_features();
    let rules = "ACL SETUSER app on >sesame +@all ~* &*";
    eventually("the user exists", || (cluster.redis(1).run(rules) == "OK").then_some(()));
    let app = |cluster: &Cluster| log_in(cluster, 1, "app sesame");
    let [mut subscriber, mut monitor] = [(); 2].map(|()| app(&cluster));
    let mut owner = cluster.redis(1);
    assert_eq!(subscriber.run("SUBSCRIBE news"), "[subscribe news 1]");
    assert_eq!([monitor.run("MONITOR"), owner.run("MONITOR")], ["OK", "OK"]);
    [2, 3].into_iter().for_each(|node| cluster.kill_node(node));
    for mut listener in [subscriber, monitor] {
        let end = std::iter::repeat_with(|| listener.receive()).find_map(Result::err);
        assert_eq!(end.unwrap().kind(), std::io::ErrorKind::UnexpectedEof);
    }
    for command in ["CHANGES 0", "SLOWLOG GET", "MONITOR", "PSUBSCRIBE *", "ACL LIST"] {
        assert_refused(&mut app(&cluster), command, "CLUSTERDOWN");
    }
    assert!(app(&cluster).run("MULTI;SLOWLOG GET;EXEC").contains("CLUSTERDOWN"));
    assert!(app(&cluster).run("INFO raft").contains("raft_leader:none"));
    // The default user cannot be deleted.
    assert_eq!(cluster.redis(1).run("ECHO still"), "still");
    while !owner.next().contains("still") {}
}

#[test]
fn restarted_node_refuses_no_login_before_it_has_the_users() {
    let mut cluster = Cluster::start_with_all_features();
    let changes = "ACL SETUSER app on >sesame +@all;CONFIG SET requirepass new";
    cluster.make_leader(2);
    cluster.kill_node(1);
    assert_eq!(cluster.redis(2).run(changes), "OK, OK");
    cluster.kill_all();
    cluster.write_config("127.0.0.1", &["leader_wait_timeout_ms=100"]);
    cluster.start_node(1);
    for login in ["AUTH app sesame", "HELLO 2 AUTH app sesame", "AUTH new"] {
        assert_refused(&mut cluster.redis(1), login, "LOADING");
    }
    cluster.start_node(2);
    let decided = |login| {
        let reply = || Some(cluster.redis(1).run(login));
        eventually("there is a leader", || reply().filter(|reply| !reply.starts_with("LOADING")))
    };
    assert_eq!(decided("AUTH app sesame"), "OK");
    assert!(decided("AUTH app wrong").starts_with("WRONGPASS"));
}
