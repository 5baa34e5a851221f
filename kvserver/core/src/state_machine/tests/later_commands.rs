//! The commands and options of Redis 7.2 and later, which came with feature level 6.

use squall_api::features::{SAFEGUARDS, USERS};

use super::*;

const KEYS: &str = "SET s 1; HSET h f 1; ZADD z 1 a; XADD x 1 f v; XGROUP CREATE x g 0";
const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const SYNTAX: &str = "ERR syntax error";
const ARITY: &str = "ERR Wrong number of args calling Redis command from script";
const INVALID_ID: &str = "ERR Invalid stream ID";

/// Each with the start of the error that a script gets at level 5.
const CALLS: &[(&str, &str)] = &[
    ("DELEX s", UNKNOWN),
    ("DIGEST s", UNKNOWN),
    ("INCREX s", UNKNOWN),
    ("MSETEX 1 s 2", UNKNOWN),
    ("HGETDEL h FIELDS 1 f", UNKNOWN),
    ("HGETEX h FIELDS 1 f", UNKNOWN),
    ("HSETEX h FIELDS 1 f 2", UNKNOWN),
    ("XACKDEL x g IDS 1 1", UNKNOWN),
    ("XCFGSET x IDMP-MAXSIZE 5", UNKNOWN),
    ("XDELEX x IDS 1 1", UNKNOWN),
    ("XIDMPRECORD x p m 1", UNKNOWN),
    ("XNACK x g FAIL IDS 1 1", UNKNOWN),
    ("SET s 2 IFNE 3", SYNTAX),
    ("SET s 2 IFDEQ 0000000000000000", SYNTAX),
    ("SET s 2 IFDNE 0000000000000000", SYNTAX),
    ("SET s 2 IFEQ 1 XX", SYNTAX),
    ("SET s 2 IFEQ 3 IFEQ 1", SYNTAX),
    ("BITCOUNT s 0", SYNTAX),
    ("BITOP DIFF d s s", SYNTAX),
    ("BITOP DIFF1 d s s", SYNTAX),
    ("BITOP ANDOR d s s", SYNTAX),
    ("BITOP ONE d s", SYNTAX),
    ("HEXPIRE h 9 FIELDS 1 f NX", "ERR The `numfields` parameter must match"),
    ("ZRANK z a WITHSCORE", ARITY),
    ("ZREVRANK z a WITHSCORE", ARITY),
    ("ZSCAN z 0 NOSCORES", SYNTAX),
    ("ZUNION 1 z AGGREGATE COUNT", SYNTAX),
    ("ZINTER 1 z AGGREGATE COUNT", SYNTAX),
    ("ZUNIONSTORE d 1 z AGGREGATE COUNT", SYNTAX),
    ("ZINTERSTORE d 1 z AGGREGATE COUNT", SYNTAX),
    ("GEOSEARCH z BYPOLYGON 3 0 0 0 1 1 1", SYNTAX),
    ("GEOSEARCHSTORE d z BYPOLYGON 3 0 0 0 1 1 1", SYNTAX),
    ("XADD x KEEPREF 2 f v", INVALID_ID),
    ("XADD x IDMP p m * f v", INVALID_ID),
    ("XADD x IDMPAUTO p * f v", INVALID_ID),
    ("XTRIM x MAXLEN 0 DELREF", SYNTAX),
    ("XTRIM x MAXLEN 0 ACKED", SYNTAX),
    ("XREAD STREAMS x +", INVALID_ID),
    ("XREADGROUP GROUP g c CLAIM 0 STREAMS x >", SYNTAX),
];

fn run_in_script(level: u32, line: &str) -> String {
    let mut replicas = Replicas::at_level(level);
    replicas.run(KEYS);
    replicas.run(&format!("EVAL 'return redis.pcall(unpack(ARGV))' 0 {line}"))
}

#[test]
fn later_calls_fail_in_the_scripts_of_an_earlier_level() {
    for (line, error) in CALLS {
        let earlier = run_in_script(USERS, line);
        assert!(earlier.starts_with(error), "{line}: {earlier}");
        let current = run_in_script(SAFEGUARDS, line);
        assert!(!current.starts_with("ERR"), "{line}: {current}");
    }
    // The error, too, is that of the earlier level.
    assert_eq!(run_in_script(USERS, "SET s 2 IFNE 3 EX 0"), SYNTAX);
    assert_eq!(run_in_script(USERS, "XREADGROUP GROUP g c CLAIM 0 BLOCK 1 STREAMS x >"), SYNTAX);
}

#[test]
fn only_later_calls_need_the_later_level() {
    let level = |line: &str| batch(line).level();
    for (line, _) in CALLS {
        assert_eq!(level(line), SAFEGUARDS, "{line}");
        let length = words(line).len();
        assert_eq!(level(&format!("TRANSACTION 0 {length} {line}")), SAFEGUARDS, "{line}");
    }
    // A member of an earlier release cannot decode this one, although it only fails.
    assert_eq!(level("ZRANK z a WRONG"), SAFEGUARDS);
    for line in [
        "SET IFNE IFNE IFEQ IFNE",
        "XADD x * IDMP ACKED",
        "ZUNION 2 AGGREGATE COUNT",
        "ZSCAN z 0 MATCH NOSCORES",
        "GEOSEARCH z FROMMEMBER BYPOLYGON BYRADIUS 1 m",
        "XREAD STREAMS + 0",
        "HEXPIRE h 9 NX FIELDS 1 GT",
    ] {
        assert!(level(line) <= USERS, "{line}");
    }
}

/// The events are those of Redis 8.8.
#[test]
fn later_commands_publish_their_events() {
    let mut replicas = Replicas::at_level(SAFEGUARDS);
    replicas.run(&format!("{KEYS}; XREADGROUP GROUP g c STREAMS x >"));
    replicas.run("CONFIG SET notify-keyspace-events KA");
    let [machine, _] = &mut replicas.machines;
    for (line, events) in [
        ("MSETEX 1 s 1 EX 9", "expire set"),
        ("INCREX s PERSIST", "incrby persist"),
        ("INCREX s BYFLOAT 1 EX 9", "incrbyfloat expire"),
        ("INCREX s UBOUND 0 EX 9", ""),
        ("DELEX s IFNE x", "del"),
        ("HSETEX h EX 9 FIELDS 1 g 1", "hset hexpire"),
        ("HGETEX h PERSIST FIELDS 1 f", ""),
        ("HGETEX h PERSIST FIELDS 1 g", "hpersist"),
        ("HGETEX h EX 9 FIELDS 1 g", "hexpire"),
        ("HGETDEL h FIELDS 1 g", "hdel"),
        ("HSETEX h PXAT 1 FIELDS 1 f 1", "hset hdel del"),
        ("XNACK x g FAIL IDS 1 1", ""),
        ("XDELEX x ACKED IDS 1 1", ""),
        ("XACKDEL x g IDS 1 1", "xdel"),
        ("XCFGSET x IDMP-MAXSIZE 5", ""),
        ("XADD x IDMPAUTO p * f v", "xadd"),
        ("XADD x IDMPAUTO p * f v", ""),
        ("XTRIM x MAXLEN 0 DELREF", "xtrim"),
    ] {
        let proposal = Proposal { value_bytes_max: 1 << 16, ..Proposal::tick(0) };
        let batch = batch(line);
        apply(machine, &proposal.map(|_| &batch).encode_batch(LeaderMemory::default())).unwrap();
        let messages = machine.take_notifications().messages;
        let published = Vec::from_iter(messages.iter().map(|message| text(&message.payload)));
        assert_eq!(published.join(" "), events, "{line}");
    }
}
