//! Seals. One replica prepares each split, and the other is restored from a snapshot and does not.

use squall_api::partitions::{PartitionMap, Split};
use squall_raft_core::Membership;

use super::*;
use crate::command::Seal;

/// Database 0 gets groups 2 and 3, which have the keys `b` and `a`. Group 1 gets the others.
fn first_split() -> Split {
    PartitionMap::default().plan(0, 2).unwrap().splits.remove(0)
}

impl Replicas {
    /// Returns the replicas of the children.
    fn seal(&mut self, split: Split) -> Vec<Replicas> {
        let candidates = vec![1; split.children.len()];
        let seal = Seal { split, members: Membership::of_voters([1]), candidates };
        self.restore_one();
        assert_eq!(self.apply(0, &Batch { calls: vec![seal.to_call()], ..Batch::default() }), "OK");
        let [first, second] =
            self.machines.each_mut().map(|parent| parent.take_split_result().unwrap().children);
        let pair =
            |(first, second)| Replicas { machines: [first, second], woken: Vec::new(), ..*self };
        first.into_iter().zip(second).map(pair).collect()
    }
}

#[test]
fn prepared_children_follow_the_changes_before_the_seal() {
    let mut parent = Replicas::at_level(features::LEVEL);
    parent.run("ACL SETUSER ann ~key:1* +@all memory=1gb;DEBUG POPULATE 300");
    let mut round = 0;
    while !parent.machines[0].prepare_split(&first_split(), 10) || round < 40 {
        round += 1;
        let [a, b, c, d] = [7, 11, 13, 17].map(|step| format!("key:{}", round * step % 300));
        parent.run(&format!(
            "DEL {a};APPEND {b} more;EXPIRE {c} {round};HSETEX h{d} EX 9 FIELDS 1 f v"
        ));
        parent.run(&format!("EVAL \"redis.call('del', '{d}') redis.call('expire', '{b}', 5)\" 0"));
    }
    let (before, user_bytes) =
        (parent.machines[0].stats(0), parent.machines[0].store().user_bytes(b"ann"));
    let mut children = parent.seal(first_split());

    let sum = |figure: fn(&KvStateMachine) -> u64| {
        children.iter().map(|child| figure(&child.machines[0])).sum::<u64>()
    };
    assert_eq!(sum(|child| child.stats(0).keys), before.keys);
    assert_eq!(sum(|child| child.stats(0).expiring_keys), before.expiring_keys);
    assert_eq!(sum(|child| child.stats(0).store_bytes), before.store_bytes);
    assert_eq!(sum(|child| child.store().user_bytes(b"ann")), user_bytes);
    assert_eq!(parent.machines[0].stats(0).keys, 0);
    for child in &mut children {
        // Both replicas must expire the same keys and fields.
        child.now_ms += 20_000;
        (0..5).for_each(|_| drop(child.run("DBSIZE")));
    }
}

#[test]
fn only_the_child_with_the_keys_runs_a_request() {
    let mut parent = Replicas::at_level(features::LEVEL);
    assert_eq!(parent.request(7, Waiting::Never, "INCR a;INCR b"), "1, 1");
    let mut children = parent.seal(first_split());
    for lines in
        ["INCR a", "DBSIZE", "FLUSHALL", "EVAL 'return 1' 0", "CONFIG SET maxmemory 1;INCR a"]
    {
        assert_eq!(parent.run(lines), "Moved", "{lines}");
    }
    assert_eq!(parent.run("CONFIG SET maxmemory 1gb"), "OK");
    assert_eq!(parent.machines[0].store().placement().shared_version, 1);
    let replies = Vec::from_iter(children.iter_mut().map(|child| child.run("INCR a")));
    assert_eq!(replies, ["Moved", "Moved", "2"]);
    // Each has the replies of a request that is in doubt.
    for child in &mut children {
        assert_eq!(child.request(7, Waiting::Never, "ASKING;ASKING"), "1, 1");
    }
}

#[test]
fn waiters_move_with_their_keys_in_their_order() {
    let mut parent = Replicas::at_level(features::LEVEL);
    for (client, line) in (1..).zip(["BLPOP a 0", "BLMOVE a b LEFT LEFT 0", "BLPOP {a}x a 0"]) {
        assert_eq!(parent.block(client, line), "Blocked");
    }
    let mut children = parent.seal(first_split());
    assert_eq!(parent.woken(), "2: CROSSSLOT Keys in request don't hash to the same slot");
    children[2].run("RPUSH a x y");
    let tokens = Vec::from_iter(children[2].woken.iter().map(|woken| &woken[..1]));
    assert_eq!(tokens, ["1", "3"]);
}

#[test]
fn unsettled_element_returns_in_the_child_that_has_its_key() {
    let mut parent = Replicas::at_level(features::LEVEL);
    parent.block(1, "BLPOP b 0");
    parent.run("RPUSH b job");
    let mut children = parent.seal(first_split());
    for child in &mut children {
        child.request(0, Waiting::Absent(vec![owner_of(1)]), "");
    }
    assert_eq!(children[1].run("LRANGE b 0 -1"), "[job]");
}

#[test]
fn seal_waits_until_no_lock_is_left() {
    let mut parent = Replicas::at_level(features::LEVEL);
    parent.lock("DEL a");
    let seal =
        Seal { split: first_split(), members: Membership::of_voters([1]), candidates: vec![1; 3] };
    assert_eq!(
        parent.apply(0, &Batch { calls: vec![seal.to_call()], ..Batch::default() }),
        "Locked"
    );
    parent.release();
    assert_eq!(parent.seal(first_split())[2].run("INCR a"), "1");
}
