//! The store as a whole: expiry, views, scans, and a comparison with a naive map.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use squall_api::features::{LEVEL, LEVEL_FIRST, TYPES};

use super::*;

pub(super) fn check_invariants(store: &Store) {
    store.debug_assert_invariants();
    store.selected().assert_invariants();
    let mut versions = store.selected().records_from(0).map(Record::version);
    assert!(versions.all(|version| (1..=store.revision).contains(&version)));
}

fn scan_all(store: &Store, count: usize, now_ms: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    let mut cursor = 0;
    loop {
        let page = store.scan(cursor, count, None, now_ms);
        keys.extend(page.keys);
        cursor = page.cursor;
        if cursor == 0 {
            return keys;
        }
    }
}

fn filled(keys: u32) -> Store {
    let mut store = Store::new(7);
    for key in 0..keys {
        store.set(format!("key:{key}").as_bytes(), b"value", None);
    }
    store
}

#[test]
fn expired_records_are_invisible_and_purged_in_order() {
    let mut store = Store::new(0);
    for (key, expires_at_ms) in [("c", 30), ("a", 10), ("b", 20), ("b2", 20)] {
        store.set(key.as_bytes(), b"1", Some(expires_at_ms));
    }
    store.set(b"stays", b"1", None);
    assert!(store.get(b"a", 9).is_some());
    assert!(store.get(b"a", 10).is_none());
    assert_eq!((store.len(9), store.len(20), store.len(30)), (5, 2, 1));
    assert_eq!(store.keys(b"*", 29).len(), 2);
    assert_eq!(store.next_expiry_ms(), Some(10));
    assert_eq!(store.purge_expired(9, 100), 0);
    assert_eq!(store.purge_expired(25, 2), 2);
    assert_eq!(
        store.next_expiry_ms(),
        Some(20),
        "the earlier of the two keys of the same time went"
    );
    assert!(store.get(b"b2", 15).is_some() && store.get(b"b", 15).is_none());
    assert_eq!(store.purge_expired(100, 100), 2);
    assert_eq!(store.len(0), 1);
    check_invariants(&store);
}

#[test]
fn view_ignores_later_writes() {
    let mut store = filled(1000);
    let view = store.view();
    let before: Vec<Record> = view.records().cloned().collect();
    store.set(b"key:1", b"changed", Some(5));
    store.append(b"key:2", b"more");
    store.set_expiry(b"key:3", Some(9));
    store.remove(b"key:4", 0);
    store.set(b"new", b"1", None);
    assert!(view.records().eq(&before));
    store.clear();
    assert!(view.records().eq(&before));
    assert_eq!((view.len(), store.len(0), store.bytes()), (1000, 0, 0));
    check_invariants(&store);
}

#[test]
fn appending_shares_nothing_with_a_reply_that_holds_the_value() {
    let mut store = Store::new(0);
    store.set(b"a", b"x", None);
    let held = store.get(b"a", 0).unwrap().value().clone();
    assert_eq!(store.append(b"a", b"yz"), Some(3));
    assert_eq!(held, "x");
    assert_eq!(store.get(b"a", 0).unwrap().value(), "xyz");
    assert_eq!(store.append(b"b", b"z"), None);
    check_invariants(&store);
}

#[test]
fn a_scan_returns_each_lasting_key_once_whatever_happens_meanwhile() {
    let mut store = filled(2000);
    let mut seen = BTreeMap::new();
    let mut cursor = 0;
    for round in 0.. {
        let page = store.scan(cursor, 50, None, 0);
        assert!(page.keys.len() <= 51, "a page is about as long as asked for");
        for key in page.keys {
            *seen.entry(key).or_insert(0) += 1;
        }
        cursor = page.cursor;
        if cursor == 0 {
            break;
        }
        store.set(format!("added:{round}").as_bytes(), b"", None);
        store.remove(format!("key:{}", 1000 + round * 7 % 1000).as_bytes(), 0);
    }
    assert!(seen.values().all(|times| *times == 1));
    assert!((0..1000).all(|key| seen.contains_key(format!("key:{key}").as_bytes())));
}

#[test]
fn a_cursor_out_of_range_ends_the_scan() {
    let store = filled(10);
    for cursor in [1 << hash::POSITION_BITS, u64::MAX] {
        assert_eq!(store.scan(cursor, 10, None, 0), ScanPage { cursor: 0, keys: vec![] });
    }
    assert_eq!(store.scan((1 << hash::POSITION_BITS) - 1, 10, None, 0).cursor, 0);
}

#[test]
fn random_keys_are_visible_keys_and_cover_all() {
    let mut store = filled(20);
    store.set(b"expired", b"", Some(1));
    let chosen: BTreeSet<_> = (0..2000).filter_map(|seed| store.random_key(seed, 1)).collect();
    assert_eq!(chosen.len(), 20);
    assert!(!chosen.contains(b"expired".as_slice()));
    assert_eq!(Store::new(0).random_key(1, 0), None);
}

#[test]
fn cleared_records_are_freed_in_steps() {
    let mut store = Store::new(0);
    for key in 0..10_000_u32 {
        store.set(&key.to_le_bytes(), b"", Some(u64::from(key)));
    }
    store.set(b"held", b"value", None);
    let value = store.get(b"held", 0).unwrap().value().clone();
    store.clear();
    store.set(b"new", b"", Some(1));
    let mut calls = 0;
    while store.has_cleared() {
        store.free_cleared();
        calls += 1;
    }
    assert!((8..=12).contains(&calls), "{calls}");
    assert!(value.is_unique());
    check_invariants(&store);
    assert_eq!(store.len(0), 1);
}

fn snapshot(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.view().write(&mut bytes).unwrap();
    bytes
}

#[test]
fn snapshot_of_each_level_round_trips_and_migrates() {
    let no_commands: users::FindCommands = |_, _, _| Err(users::RuleError::UnknownCommand);
    let mut store = Store::at_level(7, LEVEL_FIRST);
    for level in LEVEL_FIRST..=LEVEL {
        store.raise_level(level);
        store.set(format!("kept:{level}").as_bytes(), b"value", Some(100));
        store.set(b"removed", b"value", None);
        store.delete(b"removed", 0, Event::DEL);

        let bytes = snapshot(&store);
        let mut restored = Store::read(7, level, no_commands, None, &mut &bytes[..]).unwrap();
        assert_eq!(snapshot(&restored), bytes, "level {level}");
        restored.raise_level(LEVEL);
        check_invariants(&restored);
        assert!(restored.selected().may_have_existed_after(b"removed", store.revision - 2));
        assert_eq!(restored.len(0), level as usize);
    }
}

#[test]
fn roll_back_restores_every_kind_of_change() {
    let mut store = Store::at_level(7, LEVEL);
    let push = |list: &mut types::List| list.push(&[&[0; 1000]]);
    for key in ["appended", "replaced", "removed", "expiring"] {
        store.set(key.as_bytes(), b"value", None);
    }
    store.edit(b"list", "rpush", 0, push).unwrap();
    let before = snapshot(&store);
    let changes_before = store.changes.len();

    store.begin();
    store.append(b"appended", &[1; 300]);
    store.patch(b"appended", 2, b"xy", Event::string("setrange"), 0);
    store.set(b"replaced", b"other", Some(5));
    store.set(b"created", b"value", None);
    store.delete(b"removed", 0, Event::DEL);
    store.set_expiry(b"expiring", Some(9));
    store.edit(b"list", "rpush", 0, push).unwrap();
    store.ids.take(1, 0).unwrap();
    store.swap(0, 3);
    store.clear();
    store.roll_back();
    store.commit();

    check_invariants(&store);
    assert_eq!(snapshot(&store), before);
    assert_eq!(store.changes.len(), changes_before);
}

#[derive(Clone, Debug)]
enum Action {
    Set(u8, Vec<u8>, Option<u64>),
    Append(u8, Vec<u8>),
    Expiry(u8, Option<u64>),
    Remove(u8),
    Purge(u64, usize),
    View,
    Clear,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..300);
    let time = || prop::option::of(0_u64..20);
    let action = prop_oneof![
        8 => (0_u8..12, bytes(), time())
            .prop_map(|(key, value, expiry)| Action::Set(key, value, expiry)),
        3 => (0_u8..12, bytes()).prop_map(|(key, suffix)| Action::Append(key, suffix)),
        3 => (0_u8..12, time()).prop_map(|(key, expiry)| Action::Expiry(key, expiry)),
        3 => (0_u8..12).prop_map(Action::Remove),
        2 => (0_u64..20, 0_usize..4).prop_map(|(now_ms, max)| Action::Purge(now_ms, max)),
        1 => Just(Action::View),
        1 => Just(Action::Clear),
    ];
    prop::collection::vec(action, 0..60)
}

proptest! {
    #[test]
    fn agrees_with_a_naive_map(actions in actions(), hash_key in 0_u128..2) {
        let mut store = Store::at_level(hash_key, TYPES);
        let mut model: BTreeMap<u8, (Vec<u8>, Option<u64>)> = BTreeMap::new();
        let mut views = Vec::new();
        for action in actions {
            match action {
                Action::Set(key, value, expiry) => {
                    store.set(&[key], &value, expiry);
                    model.insert(key, (value, expiry));
                }
                Action::Append(key, suffix) => {
                    let expected = model.get_mut(&key).map(|(value, _)| {
                        value.extend(&suffix);
                        value.len()
                    });
                    prop_assert_eq!(store.append(&[key], &suffix), expected);
                }
                Action::Expiry(key, expiry) => {
                    store.set_expiry(&[key], expiry);
                    if let Some((_, old)) = model.get_mut(&key) {
                        *old = expiry;
                    }
                }
                Action::Remove(key) => {
                    prop_assert_eq!(
                        store.remove(&[key], 0).is_some(),
                        model.remove(&key).is_some()
                    );
                }
                Action::Purge(now_ms, max) => {
                    let mut due: Vec<(u64, u8)> = model
                        .iter()
                        .filter_map(|(key, (_, expiry))| Some(((*expiry)?, *key)))
                        .collect();
                    due.retain(|(expiry, _)| *expiry <= now_ms);
                    due.sort_unstable();
                    due.truncate(max);
                    prop_assert_eq!(store.purge_expired(now_ms, max), due.len());
                    for (_, key) in &due {
                        model.remove(key);
                    }
                }
                Action::View => views.push((store.view(), model.clone())),
                Action::Clear => {
                    store.clear();
                    model.clear();
                }
            }
        }
        check_invariants(&store);
        for now_ms in [0, 10, 20] {
            let live = |expiry: Option<u64>| expiry.is_none_or(|expiry| now_ms < expiry);
            let expected: Vec<u8> = model
                .iter()
                .filter(|(_, (_, expiry))| live(*expiry))
                .map(|(key, _)| *key)
                .collect();
            prop_assert_eq!(store.len(now_ms), expected.len());
            for count in [1, 3, 100] {
                let mut keys: Vec<u8> =
                    scan_all(&store, count, now_ms).iter().map(|key| key[0]).collect();
                keys.sort_unstable();
                prop_assert_eq!(&keys, &expected);
            }
            for (key, (value, expiry)) in &model {
                let found = store
                    .get(&[*key], now_ms)
                    .map(|record| (record.value_slice().to_vec(), record.expires_at_ms()));
                prop_assert_eq!(found, live(*expiry).then(|| (value.clone(), *expiry)));
            }
        }
        for (view, model) in views {
            let records: BTreeMap<u8, (Vec<u8>, Option<u64>)> = view
                .records()
                .map(|record| {
                    (record.key()[0], (record.value_slice().to_vec(), record.expires_at_ms()))
                })
                .collect();
            prop_assert_eq!(records, model);
        }
    }
}
