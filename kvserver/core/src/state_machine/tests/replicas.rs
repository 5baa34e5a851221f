//! Blocked clients, expiry, postponed calls and upgrades on two replicas.

use super::*;

#[test]
fn waiters_are_served_in_order_after_the_script_and_a_retry_gets_the_same_element() {
    let mut replicas = Replicas::new();
    for (client, line) in
        [(3, "BLPOP a 0"), (1, "BLMOVE a b LEFT LEFT 0"), (2, "BRPOP c b 0"), (4, "BLPOP a 0")]
    {
        assert_eq!(replicas.block(client, line), "Blocked");
    }
    assert_eq!(replicas.block(3, "BLPOP a 0"), "Blocked");
    assert_eq!(
        replicas.run(
            r#"EVAL "redis.call('rpush','a','x','y') return redis.call('llen','a')" 0; DBSIZE"#
        ),
        "2, 0"
    );
    assert_eq!(replicas.woken(), "3: [a x], 1: y, 2: [b y]");
    assert_eq!(replicas.block(3, "BLPOP a 0"), "[a x]");
    assert_eq!(replicas.request(2, Waiting::Cancel, "BRPOP c b 0"), "[b y]");
}

#[test]
fn waiters_that_timed_out_or_were_cancelled_take_nothing() {
    let mut replicas = Replicas::new();
    replicas.block(1, "BLPOP a 1");
    replicas.block(2, "BLPOP a 0");
    replicas.now_ms += 1001;
    assert_eq!(
        [2, 3].map(|client| replicas.request(client, Waiting::Cancel, "BLPOP a 0")),
        ["NilArray"; 2]
    );
    assert_eq!(replicas.run("RPUSH a x"), "1");
    assert_eq!(
        replicas.block(3, "BLPOP a 0"),
        "NilArray",
        "a request that comes after its cancellation"
    );
    assert_eq!(
        (replicas.run("LLEN a"), replicas.woken()),
        ("1".into(), "1: NilArray, 2: NilArray".into())
    );
}

#[test]
fn a_new_leader_serves_only_the_waiters_of_nodes_that_it_has_reached() {
    let mut replicas = Replicas::new();
    for client in 1..=3 {
        replicas.block(client, "BLPOP a 0");
    }
    replicas.term += 1;
    assert_eq!(replicas.run("RPUSH a x; LLEN a"), "1, 1");
    replicas.request(0, Waiting::Absent(vec![owner_of(1)]), "");
    assert_eq!(replicas.woken(), "1: repeat, 2: [a x]");
    replicas.block(1, "BLPOP a 0");
    replicas.run("RPUSH a y");
    assert_eq!(replicas.woken(), "1: [a y]", "it has kept its place");
}

#[test]
fn waiters_have_the_bytes_of_earlier_releases() {
    let mut replicas = Replicas::new();
    replicas.block(7, "BLPOP k 0");
    let no_time = *b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    let term_and_owners = [1, 1, 7, 0];
    let type_and_seq = [Type::List as u8, 1];
    let keys = [1, 1, b'k'];
    let batch = [13, 0, 0b10, 7, 0, 7, 0, 1, 79, 2, 1, b'k', 1, b'0'];
    let parts: [&[u8]; 7] =
        [&term_and_owners, &7_u128.to_le_bytes(), &type_and_seq, &no_time, &no_time, &keys, &batch];
    assert_eq!(replicas.machines[0].waiters.encode(), parts.concat());
}

#[test]
fn expired_fields_are_absent_before_they_are_purged_and_the_last_takes_the_key() {
    let mut replicas = Replicas::new();
    let set = "HSET h a 1 b 2 c 3 d 4; HPEXPIRE h 10 FIELDS 2 a x; HEXPIRE h 2 GT FIELDS 1 b; \
        HEXPIRE h 2 NX FIELDS 3 a b c";
    assert_eq!(replicas.run(set), "4, [1 -2], [0], [0 1 1]");
    let change = "HINCRBY h b 1; HSET h c 5; HTTL h FIELDS 3 a b c; HPERSIST h FIELDS 1 c; \
        HEXPIREAT h 1 FIELDS 2 c d";
    assert_eq!(replicas.run(change), "3, 0, [1 2 -1], [-1], [2 2]");
    let reads = batch("HKEYS h; HLEN h; EXISTS h; DBSIZE");
    let read_after = |ms| {
        let outcome =
            replicas.machines[0].query_batch(replicas.now_ms + ms, &reads, &mut Random(0));
        show(&Frame::Array(outcome.replies))
    };
    assert_eq!([9, 10, 2000].map(read_after), ["[[a b] 2 1 1]", "[[b] 1 1 1]", "[[] 0 0 0]"]);
    assert!(replicas.machines[0].shows_unlogged_expiry(replicas.now_ms + 10, &batch("HLEN h")));
    replicas.now_ms += 2000;
    replicas.run("");
    assert_eq!(replicas.machines[0].stats(0).store_bytes, 0);
}

#[test]
fn a_postponed_script_and_the_calls_after_it_change_nothing() {
    let mut replicas = Replicas::new();
    let calls = batch(r#"INCR a; EVAL "for i = 1, 100 do redis.call('incr','a') end" 0; INCR a"#);
    let trial = Batch { may_postpone: true, trial_steps: Some(5000), ..calls };
    assert_eq!(replicas.apply(1, &trial), "1, Postponed");
    assert_eq!(replicas.run("GET a"), "1");
}

#[test]
fn the_upgrade_keeps_every_key_and_orders_one_large_slot() {
    let mut replicas = Replicas::new();
    let commands = (0..3000)
        .map(|key| words(&format!("SET {{tag}}{key} v EX 9999")))
        .chain([words("LPUSH l 1")])
        .collect();
    let entry = Proposal { commands, ..Proposal::raise(3, 1) }.encode();
    for machine in &mut replicas.machines {
        assert!(
            apply(machine, &entry).unwrap()[3000].is_error(),
            "an earlier release knows no lists"
        );
        machine.take_changes().for_each(drop);
    }
    assert_eq!(
        replicas.run("LPUSH {tag} 1; DEL {tag}7; VERSION {tag}8; DBSIZE"),
        "1, 1, [9], 3000"
    );
    let mut cursor = 0;
    let mut keys = std::collections::BTreeSet::new();
    for _ in 0..30 {
        let page = replicas.machines[0].store.scan(cursor, 100, None, 0);
        assert!(
            page.cursor == 0 || page.cursor >> 34 == crate::store::hash::key_slot(b"tag") as u64
        );
        keys.extend(page.keys);
        cursor = page.cursor;
    }
    assert_eq!((cursor, keys.len()), (0, 3000));
    replicas.restore_one();
}
