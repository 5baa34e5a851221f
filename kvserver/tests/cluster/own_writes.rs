//! At a follower, what bypasses the log still follows the writes that the node has acknowledged.

use crate::harness::{Cluster, Redis, Reply};

const ROUNDS: usize = 20;

/// Returns the cluster, and clients of the leader and of both followers, and the first follower.
fn start() -> (Cluster, [Redis; 3], u64) {
    let cluster = Cluster::start(&["election_timeout_ms=1000"]);
    cluster.wait_for_all_features();
    let leader = cluster.wait_for_leader();
    let clients = [0, 1, 2].map(|step| cluster.redis((leader - 1 + step) % 3 + 1));
    (cluster, clients, leader % 3 + 1)
}

#[test]
fn figures_changes_and_invalidations_include_own_writes() {
    let (cluster, [_, mut redis, _], follower) = start();
    let (mut tracker, mut receiver) = (cluster.redis(follower), cluster.redis(follower));
    let id = receiver.run("CLIENT ID");
    receiver.run("SUBSCRIBE __redis__:invalidate");
    assert_eq!(tracker.run(&format!("CLIENT TRACKING ON REDIRECT {id} BCAST PREFIX t:")), "OK");
    for round in 1..=ROUNDS {
        let info = redis.run(&format!("SET a:{round} 1;INFO keyspace"));
        assert!(info.contains(&format!("keys={round},")), "{info}");
        let changes = redis.run(&format!("SET a:1 v{round};CHANGES 0 KEY a:1"));
        assert!(changes.contains(&format!("v{round}")), "{changes}");
        let stats = redis.run(&format!("MULTI;SET b {round};MEMORY STATS;EXEC;DEL b"));
        assert!(stats.contains(&format!("keys.count {} ", round + 1)), "{stats}");
    }
    for round in 1..=ROUNDS {
        tracker.run(&format!("SET t:{round} 1"));
        receiver.send(b"PING\r\n").unwrap();
        let pushes = std::iter::repeat_with(|| receiver.next());
        let pushes = String::from_iter(pushes.take_while(|push| !push.contains("pong")));
        assert!(pushes.contains(&format!("[t:{round}]")), "{round}: {pushes}");
    }
}

#[test]
fn later_commands_do_not_overtake_those_of_a_script() {
    let (_cluster, [_, mut redis, mut other], _) = start();
    other.run("SUBSCRIBE news");
    for _ in 0..ROUNDS {
        redis.run(r#"EVAL "redis.call('PUBLISH', 'news', 'first')" 0;PUBLISH news second"#);
        assert_eq!([other.next(), other.next()], ["[message news first]", "[message news second]"]);
    }
    assert_eq!(other.run("RESET;MONITOR"), "RESET, OK");
    for _ in 0..ROUNDS {
        redis.run(r#"EVAL "redis.call('INCR', 'n')" 0;DEL n"#);
        let lines = [other.next(), other.next(), other.next()];
        assert!(lines[2].ends_with(r#""DEL" "n""#), "{lines:?}");
    }
    assert_eq!(redis.call(&["EXISTS", "n"]), Reply::Integer(0));
}
