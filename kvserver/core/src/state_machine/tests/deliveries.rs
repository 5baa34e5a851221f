//! Elements that return because their node has not settled the delivery.

use squall_api::features;

use super::{Replicas, batch, owner_of};
use crate::command::{Batch, Call, Internal, Settlement, Waiting};

/// Has client 1 wait, and take `a` of two elements.
fn after_a_wait() -> Replicas {
    let mut replicas = Replicas::at_level(features::DELIVERIES);
    assert_eq!(replicas.block(1, "BLPOP jobs 0"), "Blocked");
    assert_eq!(replicas.run("RPUSH jobs a b;LRANGE jobs 0 -1"), "2, [b]");
    replicas
}

fn settle(replicas: &mut Replicas, client: u64, settlement: Settlement) -> String {
    let undo = Call::internal(Internal::Unpop, ["jobs", "LEFT", "0", "0", "a"].map(Into::into));
    let waiting = Waiting::Allowed { owner: owner_of(client), token: client };
    replicas.restore_one();
    replicas.apply(0, &Batch { waiting, calls: vec![settlement.call(&undo)], ..batch("") })
}

fn lose_node(replicas: &mut Replicas, client: u64) -> String {
    replicas.request(0, Waiting::Absent(vec![owner_of(client)]), "");
    replicas.run("LRANGE jobs 0 -1")
}

#[test]
fn element_returns_once_unless_its_node_has_settled_first() {
    let mut replicas = after_a_wait();
    assert_eq!(lose_node(&mut replicas, 2), "[b]");
    assert_eq!(lose_node(&mut replicas, 1), "[a b]");
    assert_eq!(settle(&mut replicas, 1, Settlement::Deliver), "0");
    assert_eq!(settle(&mut replicas, 1, Settlement::PutBack), "0");
    assert_eq!(lose_node(&mut replicas, 1), "[a b]");

    for (settlement, left) in [(Settlement::Deliver, "[b]"), (Settlement::PutBack, "[a b]")] {
        let mut replicas = after_a_wait();
        assert_eq!(settle(&mut replicas, 1, settlement), "1");
        assert_eq!(lose_node(&mut replicas, 1), left);
    }
}

#[test]
fn element_that_is_never_settled_goes_to_the_next_waiter() {
    let mut replicas = after_a_wait();
    assert_eq!(replicas.run("DEL jobs"), "1");
    assert_eq!(replicas.block(2, "BLPOP jobs 0"), "Blocked");
    replicas.woken();
    replicas.now_ms = replicas.machines[0].tick_due_ms().unwrap();
    replicas.run("");
    assert!(replicas.woken().starts_with("2: "));
    assert_eq!(lose_node(&mut replicas, 2), "[a]");
}

#[test]
fn pop_without_a_wait_returns_only_by_the_setting_and_none_below_the_level() {
    for (mode, left) in [("at-most-once", "[b]"), ("at-least-once", "[a b]")] {
        let mut replicas = Replicas::at_level(features::DELIVERIES);
        replicas.run(&format!("CONFIG SET blocking-delivery {mode};RPUSH jobs a b"));
        replicas.block(1, "BLPOP jobs 0");
        assert_eq!(lose_node(&mut replicas, 1), left);
    }
    let mut replicas = Replicas::at_level(features::SAFEGUARDS);
    replicas.block(1, "BLPOP jobs 0");
    replicas.run("RPUSH jobs a b");
    assert_eq!(lose_node(&mut replicas, 1), "[b]");
}

#[test]
fn pop_that_does_not_wait_takes_nothing_after_its_user_has_lost_the_key() {
    let mut replicas = after_a_wait();
    assert_eq!(lose_node(&mut replicas, 1), "[a b]");
    assert_eq!(replicas.run("ACL SETUSER default resetkeys"), "OK");
    let reply = replicas.block(2, "BLPOP jobs 0");
    assert!(reply.contains("NOPERM"), "{reply}");
    assert_eq!(replicas.run("LLEN jobs"), "2");
}

#[test]
fn stream_entry_returns_to_the_next_reader_although_a_later_one_was_delivered() {
    let mut replicas = Replicas::at_level(features::DELIVERIES);
    let read = |consumer| format!("XREADGROUP GROUP g {consumer} COUNT 1 BLOCK 0 STREAMS log >");
    replicas.run("XGROUP CREATE log g 0 MKSTREAM");
    assert_eq!(replicas.block(1, &read("first")), "Blocked");
    replicas.run("XADD log 1 f a;XADD log 2 f b;XREADGROUP GROUP g second STREAMS log >");
    assert_eq!(replicas.block(2, &read("third")), "Blocked");
    replicas.woken();
    lose_node(&mut replicas, 1);
    assert!(replicas.woken().starts_with("2: "));
    assert!(replicas.run("XPENDING log g - 1 9").starts_with("[[1-0 third "));

    lose_node(&mut replicas, 2);
    replicas.restore_one();
    let again = "XREADGROUP GROUP g second STREAMS log >";
    assert_eq!(replicas.run(&format!("{again};{again}")), "[[log [[1-0 [f a]]]]], NilArray");
}
