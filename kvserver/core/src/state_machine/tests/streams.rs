//! What streams do as time passes. [`Replicas`] also takes each state through a snapshot.

use squall_api::features::{SAFEGUARDS, USERS};

use super::*;

#[test]
fn a_waiting_claim_wakes_when_an_entry_has_become_idle() {
    let mut replicas = Replicas::at_level(SAFEGUARDS);
    replicas.run("XGROUP CREATE s g 0 MKSTREAM; XGROUP CREATE t g 0 MKSTREAM");
    assert_eq!(replicas.block(1, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >"), "Blocked");
    let claim = "XREADGROUP GROUP g b CLAIM 50 BLOCK 0 STREAMS t s > >";
    assert_eq!(replicas.block(2, claim), "Blocked");
    replicas.run("XADD s 1 f v");
    assert!(replicas.woken().starts_with("1: "));
    assert_eq!(replicas.machines[0].waiters.next_end_ms(), Some(replicas.now_ms + 50));

    replicas.now_ms += 49;
    replicas.run("");
    assert_eq!(replicas.woken(), "");
    replicas.now_ms += 1;
    replicas.run("");
    assert_eq!(replicas.woken(), "2: [[s [[1-0 [f v] 50 1]]]]");

    assert_eq!(replicas.block(3, claim), "Blocked");
    replicas.run("XNACK s g SILENT IDS 1 1");
    assert_eq!(replicas.woken(), format!("3: [[s [[1-0 [f v] {} 1]]]]", replicas.now_ms));
    assert_eq!(replicas.machines[0].waiters.next_end_ms(), None);
}

#[test]
fn messages_expire_and_later_additions_free_their_memory() {
    let bytes_after = |option: &str| {
        let mut replicas = Replicas::at_level(SAFEGUARDS);
        let add = format!("XADD s MAXLEN 0 {option} * f v");
        let first = replicas.run(&add);
        let remembered = replicas.machines[0].stats(0).store_bytes;
        replicas.now_ms += 99_999;
        assert_eq!(replicas.run(&add) == first, !option.is_empty());
        replicas.now_ms += 1;
        assert!(replicas.run("XINFO STREAM s").contains(r#"b"iids-tracked"), Integer(0)"#));
        assert_ne!(replicas.run(&add), first);
        replicas.now_ms += 100_000;
        replicas.run("XADD s MAXLEN 0 * f v");
        (remembered, replicas.machines[0].stats(0).store_bytes)
    };
    let (plain, _) = bytes_after("");
    let (remembered, freed) = bytes_after("IDMP producer message");
    assert!(remembered > plain);
    assert_eq!(freed, plain);
}

#[test]
fn a_script_that_is_undone_forgets_its_messages_and_releases() {
    let mut replicas = Replicas::at_level(SAFEGUARDS);
    replicas.run("XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >");
    replicas.run("CONFIG SET script-steps-max 100000");
    let before = replicas.run("XINFO STREAM s FULL");
    let script = "EVAL \"redis.call('xadd', 's', 'IDMP', 'p', 'm', '*', 'f', 'v') \
        redis.call('xnack', 's', 'g', 'FAIL', 'IDS', 1, '1') while true do end\" 0";
    assert!(replicas.run(script).contains("script-steps-max"));
    assert_eq!(replicas.run("XINFO STREAM s FULL"), before);
}

#[test]
fn a_payload_of_redis_8_8_keeps_its_messages_and_released_entries() {
    const PAYLOAD: &str = "\
        1b01100000082f79cd9000000000000000000028280000000f00020100010101816602000102010001000181\
        760204010201000101018176020401ff02810000082f79cd900001810000082f79cd90000000000201016781\
        0000082f79cd90000181ffffffffffffffff010000082f79cd90000000000000000000000000000000000081\
        7fffffffffffffff00010000082f79cd9000000000000000000040640701017001016d810000082f79cd9000\
        0101000e0025637d7b679da63d";
    let digits = PAYLOAD.as_bytes().chunks(2);
    let escaped = String::from_iter(digits.map(|pair| format!("\\x{}", text(pair))));
    let restore_at = |level| {
        let mut replicas = Replicas::at_level(level);
        assert_eq!(replicas.run(&format!("RESTORE s 0 \"{escaped}\"")), "OK");
        replicas
    };
    assert_eq!(
        restore_at(SAFEGUARDS).run("XADD s IDMP p m * f v; XPENDING s g - + 1"),
        "9000000000000-1, [[9000000000000-0  -1 9223372036854775807]]"
    );
    // An earlier level gives the entry to a consumer without a name.
    assert!(restore_at(USERS).run("XPENDING s g").ends_with("[[ 1]]]"));
}
