//! What changes with the feature level of Redis 8, and that entries below it replay as before.

use std::collections::BTreeSet;

use super::*;

/// Runs `lines` below the level and at it, and returns the reply to the last one.
fn before_and_after(lines: &str) -> [String; 2] {
    [features::USERS, features::REDIS_8].map(|level| {
        let mut replicas = Replicas::at_level(level);
        lines.split("; ").map(|line| replicas.run(line)).last().unwrap()
    })
}

#[test]
fn replies_change_only_with_the_level() {
    for (lines, before, after) in [
        (r#"EVAL "return redis.REDIS_VERSION" 0"#, "7.0.15", "8.8.0"),
        (r#"EVAL "return redis.call('info')" 0"#, "redis_version:7.0.15", "redis_version:8.8.0"),
        (r#"EVAL "return redis.call('echo', 0.1) .. '!'" 0"#, "0.10000000000000001!", "0.1!"),
        (r#"ZADD z 1e-7 a; EVAL "return redis.call('zscore', 'z', 'a')" 0"#, "95e-08", "1e-7"),
        ("ZADD z 1e-7 a; ZSCAN z 0", "95e-08", "1e-7"),
        (r#"RPUSH l word; EVAL "return redis.call('blpop', 'l', 0)" 0"#, "not allowed", "word"),
        (r#"EVAL "return type(os.clock())" 0"#, "nonexistent global", "number"),
        (r#"EVAL "return tostring(redis.acl_check_cmd('get'))" 0"#, "true", "Wrong number"),
        (r#"EVAL "return redis.call('command', 'getkeys', 'x')" 0"#, "Wrong number", "not allowed"),
        ("RPUSH l a; OBJECT ENCODING l", "quicklist", "listpack"),
        ("SADD s a; OBJECT ENCODING s", "hashtable", "listpack"),
        ("RPUSH l 77; SET w77 ''; SORT l BY w*", "77", "can't be converted"),
        ("BITCOUNT absent a b", "0", "not an integer"),
        (
            "XGROUP CREATE x g $ MKSTREAM; XREADGROUP GROUP g ann STREAMS x >; \
             XGROUP CREATECONSUMER x g ann",
            "1",
            "0",
        ),
        (
            "XGROUP CREATE x g $ MKSTREAM; XAUTOCLAIM x g ann 0 0; XGROUP CREATECONSUMER x g ann",
            "1",
            "0",
        ),
        ("XADD x 1 a b; XGROUP CREATE x g 0 ENTRIESREAD 78; XINFO GROUPS x", "-77", "1"),
        ("XADD x 2 a b; XDEL x 2; XSETID x 1", "OK", "max_deleted_entry_id"),
        ("ACL SETUSER app +waitaof", "Unknown command", "OK"),
    ] {
        let [old, new] = before_and_after(lines);
        assert!(old.contains(before) && new.contains(after), "{lines}: {old}, then {new}");
    }
}

/// Runs a scan from `cursor`, for up to `pages` pages. Returns the next cursor.
fn scan(
    replicas: &mut Replicas,
    command: &str,
    mut cursor: u64,
    pages: usize,
    found: &mut Vec<Bytes>,
) -> u64 {
    for _ in 0..pages {
        let batch = batch(&format!("{command} {cursor} COUNT 7"));
        let reply = replicas.machines[1].query_batch(0, &batch, &mut Random(0)).replies.remove(0);
        let Frame::Array(parts) = reply else { panic!("{reply:?}") };
        let (Frame::Bulk(next), Frame::Array(page)) = (&parts[0], parts[1].clone().expand()) else {
            panic!("{parts:?}")
        };
        cursor = text(next).parse().unwrap();
        found.extend(page.into_iter().filter_map(|item| match item {
            Frame::Bulk(name) if name.starts_with(b"name") => Some(name),
            _ => None,
        }));
        if cursor == 0 {
            break;
        }
    }
    cursor
}

fn repeated(template: &str, numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| template.replace('#', &format!("name{number}"))).collect()
}

#[test]
fn scan_of_keys_gets_short_cursors_and_survives_the_new_level() {
    let mut replicas = Replicas::at_level(features::USERS);
    replicas.run(&format!("MSET{}", repeated(" # 1", 0..200)));
    let mut found = Vec::new();
    let mut cursor = scan(&mut replicas, "SCAN", 0, 10, &mut found);
    assert!(cursor > u32::MAX.into());
    replicas.raise(features::REDIS_8);
    while cursor != 0 {
        cursor = scan(&mut replicas, "SCAN", cursor, 1, &mut found);
        assert!(i32::try_from(cursor).is_ok());
        replicas.restore_one();
    }
    assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (200, 200));
}

const COLLECTIONS: [(&str, &str, &str, &str); 3] = [
    ("SADD c", " #", "SSCAN c", "set"),
    ("HSET c", " # 1", "HSCAN c", "hash"),
    ("ZADD c", " 1 #", "ZSCAN c", "zset"),
];

#[test]
fn collection_is_one_page_exactly_if_its_encoding_is_compact() {
    for (add, element, command, kind) in COLLECTIONS {
        for len in [50, 300] {
            let mut replicas = Replicas::at_level(features::REDIS_8);
            replicas.run(&format!("{add}{}", repeated(element, 0..len)));
            for (entries_max, page_len) in [(len, len), (len - 1, 7)] {
                replicas.run(&format!("CONFIG SET {kind}-max-listpack-entries {entries_max}"));
                let mut found = Vec::new();
                let cursor = scan(&mut replicas, command, 0, 1, &mut found);
                assert_eq!((found.len(), cursor == 0), (page_len, page_len == len), "{command}");
            }
        }
    }
}

#[test]
fn scan_of_a_small_collection_survives_its_growth() {
    for (add, element, command, kind) in COLLECTIONS {
        let mut replicas = Replicas::at_level(features::REDIS_8);
        replicas.run(&format!("CONFIG SET {kind}-max-listpack-value 2"));
        replicas.run(&format!("{add}{}", repeated(element, 0..100)));
        let mut found = Vec::new();
        let cursor = scan(&mut replicas, command, 0, 5, &mut found);
        assert_eq!(found.len(), 35);
        replicas.run(&format!("{add}{}", repeated(&element.replace('#', "new#"), 0..100)));
        assert_eq!(scan(&mut replicas, command, cursor, 100, &mut found), 0);
        assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (100, 100), "{command}");
    }
}

#[test]
fn consumer_is_seen_at_each_attempt_and_active_when_it_gets_an_entry() {
    let mut replicas = Replicas::at_level(features::REDIS_8);
    replicas.run("XADD x 1 a b; XGROUP CREATE x g 0; XREADGROUP GROUP g ann STREAMS x >");
    replicas.now_ms += 700;
    replicas.block(1, "XREADGROUP GROUP g ann BLOCK 0 STREAMS x >");
    replicas.now_ms += 50;
    let consumers = replicas.run("XINFO CONSUMERS x g");
    let numbers = consumers.split(|c: char| !c.is_ascii_digit()).filter(|word| !word.is_empty());
    assert_eq!(Vec::from_iter(numbers), ["1", "50", "750"], "{consumers}");
    assert_eq!(replicas.woken(), "");
}

#[test]
fn clock_of_a_script_advances_equally_on_all_replicas() {
    let mut replicas = Replicas::at_level(features::REDIS_8);
    let wait = r#"EVAL "local n = 0 while os.clock() < 0.001 do n = n + 1 end return n" 0"#;
    // One replica starts each run from a snapshot, with a new interpreter.
    let rounds = replicas.run(wait);
    assert!(rounds.len() > 2 && replicas.run(wait) == rounds, "{rounds}");
}

#[test]
fn search_with_many_atoms_in_a_long_value_is_refused() {
    let mut replicas = Replicas::at_level(features::REDIS_8);
    replicas.run(&format!("ARSET a 0 {}", "b".repeat(60_000)));
    let reply = replicas.run("ARGREP a - + RE (a{100}){100}");
    assert!(reply.contains("would take too long"), "{reply}");
}

#[test]
fn sum_of_many_extreme_numbers_is_refused() {
    let mut replicas = Replicas::at_level(features::REDIS_8);
    replicas.run(&format!("ARSET a 0{}", " 1e-400".repeat(10_001)));
    let reply = replicas.run("AROP a 0 10000 SUM");
    assert!(reply.contains("10001 numbers"), "{reply}");
}
