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
