//! Scripts on all replicas.

use crate::harness::{Cluster, eventually};

#[test]
fn random_scripts_leave_equal_replicas_and_stay_loaded_after_a_restart() {
    let mut cluster = Cluster::start_with_all_features();
    let script = "for i = 1, 300 do redis.call('sadd', 's', math.random(1e9)) end \
                  return redis.call('rpush', 'l', redis.call('spop', 's'), \
                  unpack(redis.call('time')))";
    let run = format!("EVALSHA {} 0", cluster.redis(1).call(&["SCRIPT", "LOAD", script]).text());
    assert_eq!(cluster.redis(2).run(&run), "3");
    cluster.kvctl_ok(&["compact"]);
    cluster.kill_node(3);
    cluster.start_node(3);
    assert_eq!(cluster.redis(3).run(&run), "6");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn an_endless_script_that_has_written_is_killed_and_leaves_nothing() {
    let cluster = Cluster::start_with_all_features();
    let (mut runner, mut killer) = (cluster.redis(2), cluster.redis(2));
    runner
        .send(b"INCR a\r\nEVAL \"redis.call('flushall') while true do end\" 0\r\nINCR a\r\n")
        .unwrap();
    eventually("the script is killed", || (killer.run("SCRIPT KILL") == "OK").then_some(()));
    assert_eq!(
        [runner.next(), runner.next(), runner.next()],
        ["1", "ERR Script killed by user with SCRIPT KILL. Nothing was written.", "2"]
    );
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn nodes_commit_and_elect_while_a_script_runs_on_all_of_them() {
    let cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    redis
        .run(r#"CONFIG SET script-steps-max 1000g; MULTI; SET done 1; EVAL "while true do end" 0"#);
    let before = cluster.number(leader, "last_index").unwrap();
    redis.send(b"EXEC\r\n").unwrap();
    let all_commit = |index| {
        cluster
            .ids()
            .into_iter()
            .all(|id| cluster.number(id, "commit") >= Some(index))
            .then_some(())
    };
    eventually("all commit the script", || all_commit(before + 1));
    cluster.make_leader(leader % 3 + 1);
    eventually("all commit in the new term", || all_commit(before + 2));
    assert_eq!(
        eventually("the node answers", || cluster.number(leader, "keys")),
        0,
        "the script has ended"
    );
}

/// Returns how many entries the log gains while `work` runs 20 times.
fn entries_of(cluster: &Cluster, mut work: impl FnMut()) -> u64 {
    let last = || cluster.ids().into_iter().filter_map(|id| cluster.number(id, "last_index")).max();
    let before = last().unwrap();
    (0..20).for_each(|_| work());
    last().unwrap() - before
}

#[test]
fn scripts_that_only_read_need_no_entry_and_see_the_latest_write() {
    let cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let [mut writer, mut reader, mut other] =
        [0, 1, 2].map(|offset| cluster.redis((leader + offset - 1) % 3 + 1));
    let script = "return redis.call('get', 'key')";
    let library = "#!lua name=l\nredis.register_function{function_name = 'f', \
                   flags = {'no-writes'}, \
                   callback = function() return redis.call('get', 'key') end}";
    writer.call(&["FUNCTION", "LOAD", library]);
    reader.run(&format!(r#"EVAL_RO "{script}" 0"#));
    let sha = writer.call(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", script]).text();
    assert_eq!(other.run(&format!("EVALSHA {sha} 0")), "nil", "every node has loaded it");

    let reads = format!(r#"EVAL_RO "{script}" 0;EVAL "{script}" 0;EVALSHA {sha} 0;FCALL f 0;"#)
        + "MULTI;FCALL_RO f 0;EXEC";
    let entries = entries_of(&cluster, || {
        let n = writer.run("INCR key");
        for node in [&mut reader, &mut writer] {
            assert_eq!(node.run(&reads), format!("{n}, {n}, {n}, {n}, OK, QUEUED, [{n}]"));
        }
    });
    assert!(entries < 39, "{entries} entries for 20 writes");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn script_that_begins_to_write_runs_once_and_in_its_place() {
    let cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    let sha = redis.call(&["SCRIPT", "LOAD", "return redis.pcall(unpack(ARGV))"]).text();
    assert_eq!(redis.run(&format!("EVALSHA {sha} 0 EXISTS a")), "0");
    assert_eq!(redis.run(&format!("EXISTS a;EVALSHA {sha} 0 INCR a;GET a")), "0, 1, 1");
    assert!(redis.run(&format!("EVALSHA_RO {sha} 0 INCR a")).contains("not allowed"));
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn script_outside_the_log_is_checked_tracked_and_killed() {
    let cluster = Cluster::start_with_all_features();
    let follower = cluster.wait_for_leader() % 3 + 1;
    let (mut redis, mut admin) = (cluster.redis(follower), cluster.redis(follower));
    let get = admin.call(&["SCRIPT", "LOAD", "return redis.call('get', ARGV[1])"]).text();
    let spin = admin.call(&["SCRIPT", "LOAD", "while true do end"]).text();
    admin.run("ACL SETUSER app on >secret +@all &* ~app:*;CONFIG SET script-steps-max 1000g");
    redis.run("AUTH app secret");
    assert!(redis.run(&format!("EVALSHA_RO {get} 0 other")).contains("No permissions to access"));

    redis.send(format!("EVALSHA_RO {spin} 0\r\n").as_bytes()).unwrap();
    eventually("the script is killed", || (admin.run("SCRIPT KILL") == "OK").then_some(()));
    assert!(redis.next().contains("Script killed"));

    let id = admin.run("CLIENT ID");
    admin.run("AUTH app secret;SUBSCRIBE __redis__:invalidate");
    let read = format!("CLIENT TRACKING ON REDIRECT {id};EVALSHA_RO {get} 0 app:1");
    assert_eq!(redis.run(&read), "OK, nil");
    cluster.redis(follower % 3 + 1).run("SET app:1 new");
    // A slow node may invalidate everything first.
    while admin.next() != "[message __redis__:invalidate [app:1]]" {}
}
