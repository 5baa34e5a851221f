//! Entries, sessions and snapshots on one state machine.

use proptest::prelude::*;
use squall_api::SessionError;
use squall_resp::Reply;

use super::*;
use crate::command::{Action, Guard, guarded};
use crate::state_machine::sessions::{NOT_KEPT, PROGRESS_NOT_KEPT};
use crate::store::SnapshotError;

/// With a small session table.
const OPTIONS: MachineOptions = MachineOptions {
    hash_key: 42,
    sessions: SessionLimits { sessions_max: 4, idle_ms_max: 1000, reply_bytes_max: 1000 },
};

fn entry(session: Option<(u128, u64)>, now_ms: u64, lines: &[&str]) -> Bytes {
    let words =
        |line: &&str| line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let commands: Vec<Vec<Bytes>> = lines.iter().map(words).collect();
    Proposal { session, now_ms, value_bytes_max: 100, commands, ..Proposal::default() }.encode()
}

fn restore(bytes: &[u8]) -> Result<KvStateMachine, SnapshotError> {
    KvStateMachine::read_snapshot(OPTIONS, &mut &bytes[..])
}

fn get(machine: &KvStateMachine, now_ms: u64, key: &'static str) -> Frame {
    let batch = Batch { calls: vec![Call::of("get", &[key.into()])], ..Batch::default() };
    machine.query_batch(now_ms, &batch, &mut Random(0)).replies.remove(0)
}

fn at_level(level: u32) -> KvStateMachine {
    let mut machine = KvStateMachine::new(OPTIONS);
    apply(&mut machine, &Proposal::raise(level, 0).encode()).unwrap();
    machine
}

#[test]
fn watch_of_an_absent_key_sees_each_way_to_vanish_also_in_a_snapshot() {
    let commits = |level, between: &[&str]| {
        let mut machine = at_level(level);
        apply(&mut machine, &entry(None, 1, &["SET key expired PXAT 1"])).unwrap();
        let guard =
            Guard { database: 0, key: "key".into(), version: 0, revision: machine.revision() };
        apply(&mut machine, &entry(None, 2, between)).unwrap();
        let exec = Proposal {
            commands: vec![guarded(0, [guard].into_iter(), Vec::new()).unwrap().flatten()],
            ..Proposal::tick(9)
        };
        apply(&mut restore(&snapshot(&machine)).unwrap(), &exec.encode()).unwrap() != [Frame::Nil]
    };
    assert!(commits(3, &["DEL key", "SET other 1", "DEL other"]));
    for vanish in ["DEL key", "GETDEL key", "PEXPIRE key 1", "FLUSHALL"] {
        assert!(
            !commits(3, &["SET key 1", vanish]) && !commits(4, &["SET key 1", vanish]),
            "{vanish}"
        );
        assert!(commits(2, &["SET key 1", vanish]), "replicas of the earlier release commit");
    }
}

#[test]
fn full_table_keeps_recent_sessions_and_drops_long_replies() {
    let mut machine = at_level(3);
    let set = format!("SET long {}", "x".repeat(2000));
    let requests =
        [entry(Some((1, 1)), 0, &["INCR count"]), entry(Some((2, 1)), 0, &[&set, "GET long"])];
    for request in &requests {
        apply(&mut machine, request).unwrap();
    }
    for client in 3..100 {
        apply(&mut machine, &entry(Some((client, 1)), 10, &[])).unwrap();
    }
    let mut machine = restore(&snapshot(&machine)).unwrap();
    assert_eq!(apply(&mut machine, &requests[0]), Ok(vec![Frame::Integer(1)]));
    assert_eq!(apply(&mut machine, &requests[1]), Ok(vec![NOT_KEPT; 2]));
    apply(&mut machine, &entry(Some((100, 1)), 500, &[])).unwrap();
    assert_eq!(machine.stats(0).sessions, 4);
}

fn request(machine: &mut KvStateMachine, client: u128, batch: Batch) -> Vec<Frame> {
    let proposal =
        Proposal { session: Some((client, 1)), value_bytes_max: 1 << 20, ..Proposal::tick(0) };
    let entry = Entry::new(proposal.map(|_| batch), LeaderMemory::default(), 0);
    machine.apply_entry(&entry, LogPosition { index: 1, term: 1 }, None).unwrap().replies
}

#[test]
fn retry_of_a_pipeline_without_its_replies_is_uncertain() {
    let mut machine = at_level(features::LEVEL);
    let set = Call::of("set", &["long".into(), "x".repeat(2000).into()]);
    let calls = vec![set, Call::of("get", &["long".into()])];
    let pipeline = Batch { calls, may_postpone: true, ..Batch::default() };
    request(&mut machine, 1, pipeline.clone());
    request(&mut machine, 2, Batch::default());
    assert_eq!(request(&mut machine, 1, pipeline), [PROGRESS_NOT_KEPT; 2]);
}

#[test]
fn long_element_of_an_immediate_pop_also_reaches_its_node_by_the_log() {
    let mut machine = at_level(features::LEVEL);
    let push = Call::of("rpush", &["jobs".into(), "x".repeat(2000).into()]);
    request(&mut machine, 1, Batch { calls: vec![push], ..Batch::default() });
    let calls = vec![Call::of("blpop", &["jobs".into(), "0".into()])];
    let owner = Owner { node_id: 2, run: 7 };
    let waiting = Waiting::Allowed { owner, token: 9 };
    let mut replies = request(&mut machine, 2, Batch { calls, waiting, ..Batch::default() });
    let wakeup = machine.take_notifications().wakeups.pop().unwrap();
    assert_eq!((wakeup.owner, wakeup.token), (owner, 9));
    assert_eq!(wakeup.cause, WakeupCause::Reply(replies.remove(0)));
}

#[test]
fn a_batch_is_executed_in_order() {
    let mut machine = KvStateMachine::new(OPTIONS);
    let replies =
        apply(&mut machine, &entry(None, 1, &["SET a 1", "INCR a", "GET a", "NOSUCH", "INCR a"]))
            .unwrap();
    assert_eq!(replies[..3], [Frame::OK, Frame::Integer(2), Frame::bulk("2")]);
    assert!(replies[3].is_error());
    assert_eq!(replies[4], Frame::Integer(3));
}

#[test]
fn a_repeated_request_runs_once_also_after_a_restart_from_a_snapshot() {
    let mut machine = KvStateMachine::new(OPTIONS);
    let request = entry(Some((7, 1)), 1, &["INCR a", "INCR a"]);
    let replies = apply(&mut machine, &request).unwrap();
    assert_eq!(apply(&mut machine, &request).unwrap(), replies);
    let bytes = snapshot(&machine);
    assert!(machine.restore(&mut &bytes[1..]).is_err());
    machine.restore(&mut &bytes[..]).unwrap();
    assert_eq!(apply(&mut machine, &request).unwrap(), replies);
    assert_eq!(get(&machine, 1, "a"), Frame::bulk("2"));
    assert_eq!(
        apply(&mut machine, &entry(Some((8, 2)), 1, &["INCR a"])),
        Err(SessionError::Expired { seq: 2 }.into())
    );
    assert_eq!(get(&machine, 1, "a"), Frame::bulk("2"));
}

#[test]
fn snapshots_keep_the_feature_level_and_its_format() {
    let mut machine = KvStateMachine::new(OPTIONS);
    let before = snapshot(&machine);
    assert_eq!(before[8], 2, "a release without levels reads it");
    apply(&mut machine, &Proposal::raise(3, 0).encode()).unwrap();
    apply(&mut machine, &Proposal::raise(2, 0).encode()).unwrap();
    assert_eq!(machine.stats(0).level, 3);
    let after = snapshot(&machine);
    assert_eq!(after[8], 4, "it does not");
    machine.restore(&mut &after[..]).unwrap();
    assert_eq!((machine.stats(0).level, snapshot(&machine)), (3, after));
    machine.restore(&mut &before[..]).unwrap();
    assert_eq!(machine.stats(0).level, 1);
}

#[test]
fn log_time_never_goes_back() {
    let mut machine = KvStateMachine::new(OPTIONS);
    apply(&mut machine, &entry(None, 1000, &["SET a 1 PX 10", "SET b 1 PX 100"])).unwrap();
    apply(&mut machine, &entry(None, 1050, &[])).unwrap();
    assert_eq!(get(&machine, 0, "a"), Frame::Nil);
    let replies = apply(
        &mut machine,
        &entry(None, 5, &["GET a", "PTTL b", "SET c 1 PX 10", "PEXPIRETIME c"]),
    )
    .unwrap();
    assert_eq!(replies, [Frame::Nil, Frame::Integer(50), Frame::OK, Frame::Integer(1060)]);
    assert_eq!(get(&machine, 1100, "b"), Frame::Nil, "a later reader sees the later expiry");
}

#[test]
fn ticks_purge_what_has_expired_in_bounded_amounts() {
    let mut machine = KvStateMachine::new(OPTIONS);
    for key in 0..150 {
        apply(&mut machine, &entry(None, 1, &[&format!("SET {key} v PX 10")])).unwrap();
    }
    assert!(!machine.is_tick_due(10));
    let mut ticks = 0;
    while machine.is_tick_due(11) {
        assert_eq!(machine.stats(11).keys, 0);
        apply(&mut machine, &Proposal::tick(11).encode()).unwrap();
        ticks += 1;
    }
    assert_eq!(ticks, 3);
    assert_eq!(
        machine.stats(0),
        MachineStats { log_time_ms: 11, level: 1, ..MachineStats::default() }
    );
}

#[test]
fn a_malformed_entry_is_an_error_and_changes_nothing() {
    let mut machine = KvStateMachine::new(OPTIONS);
    apply(&mut machine, &entry(None, 1, &["SET a 1"])).unwrap();
    let before = snapshot(&machine);
    let valid = entry(Some((1, 1)), 99, &["SET a 2"]);
    for length in 0..valid.len() {
        assert!(apply(&mut machine, &valid.slice(..length)).is_err(), "{length} bytes");
    }
    let trailing = Bytes::from([&valid[..], b"x"].concat());
    assert!(apply(&mut machine, &trailing).is_err());
    assert_eq!(snapshot(&machine), before);
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let mut machine = KvStateMachine::new(OPTIONS);
    apply(&mut machine, &entry(Some((1, 1)), 1, &["SET a 1", "SET b 2 EX 5"])).unwrap();
    let bytes = snapshot(&machine);
    for length in 0..bytes.len() {
        assert!(restore(&bytes[..length]).is_err(), "cut to {length} bytes");
    }
    for index in 0..bytes.len() {
        for bit in 0..8 {
            let mut flipped = bytes.clone();
            flipped[index] ^= 1 << bit;
            assert!(restore(&flipped).is_err(), "bit {bit} of byte {index}");
        }
    }
    assert!(matches!(restore(&[&bytes[..], b"x"].concat()), Err(SnapshotError::Damaged(_))));
    let mut newer = bytes.clone();
    newer[8] = 12;
    assert!(matches!(restore(&newer), Err(SnapshotError::UnknownVersion { found: 12, .. })));
    assert!(matches!(restore(b"something else"), Err(SnapshotError::NotASnapshot)));
}

fn faulty(action: Action) -> Call {
    let ping = Spec::named(b"ping").unwrap();
    let spec = Box::leak(Box::new(Spec { name: "faulty", action, ..*ping }));
    Call::plain(spec, vec!["faulty".into()])
}

#[test]
fn a_panic_fails_only_its_command() {
    let mut machine = at_level(features::LEVEL);
    let write = faulty(Action { update: Some(|_, _| panic!("a bug")), ..Action::NONE });
    let read = faulty(Action { query: Some(|_, _| panic!("a bug")), ..Action::NONE });
    let increment = Call::of("incr", &["count".into()]);
    let inner = vec![write.clone(), increment.clone()];
    let transaction = guarded(0, core::iter::empty(), inner).unwrap();
    let writes = Batch { calls: vec![write, increment, transaction], ..Batch::default() };

    let failure =
        Frame::error("ERR internal error in 'faulty': the command may have been executed in part");
    assert_eq!(
        request(&mut machine, 1, writes),
        [failure.clone(), Frame::Integer(1), array![failure.clone(), 2_i64]]
    );
    let reads = Batch { calls: vec![read, Call::of("get", &["count".into()])], ..Batch::default() };
    assert_eq!(machine.query_batch(1, &reads, &mut Random(0)).replies, [failure, "2".into()]);
    assert_eq!(machine.store.panics.take(), 3);
}

/// Log entries on few keys, so that they often conflict.
fn entries() -> impl Strategy<Value = Vec<Bytes>> {
    let key = || prop::sample::select(vec!["a", "b", "c", "d"]);
    let line = prop_oneof![
        (key(), 0..50_u32).prop_map(|(key, value)| format!("SET {key} {value}")),
        (key(), 1..90_u32).prop_map(|(key, px)| format!("SET {key} 1 PX {px}")),
        (key(), 1..90_u32).prop_map(|(key, px)| format!("PEXPIRE {key} {px} GT")),
        (key(), 0..9_u32).prop_map(|(key, suffix)| format!("APPEND {key} {suffix}")),
        key().prop_map(|key| format!("INCR {key}")),
        key().prop_map(|key| format!("GETDEL {key}")),
        (key(), key()).prop_map(|(a, b)| format!("DEL {a} {b}")),
        (key(), key()).prop_map(|(a, b)| format!("MSET {a} 1 {b} x")),
        Just("RANDOMKEY".to_owned()),
        Just("SCAN 0 COUNT 2".to_owned()),
        Just("FLUSHALL".to_owned()),
        Just("SET a 1 EX nonsense".to_owned()),
    ];
    let session = prop::option::of((1_u128..7, 1_u64..5));
    let proposal = (session, 0_u64..300, prop::collection::vec(line, 0..4)).prop_map(
        |(session, now_ms, lines)| {
            let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
            entry(session, now_ms, &lines)
        },
    );
    let garbage = prop::collection::vec(any::<u8>(), 0..30).prop_map(Bytes::from);
    prop::collection::vec(prop_oneof![9 => proposal, 1 => garbage], 0..60)
}

proptest! {
    #[test]
    fn replicas_agree_also_when_one_restarts_from_a_snapshot(
        entries in entries(),
        restart in 0_usize..60,
    ) {
        let mut steady = KvStateMachine::new(OPTIONS);
        let mut restarted = KvStateMachine::new(OPTIONS);
        for (index, entry) in entries.iter().enumerate() {
            if index == restart {
                restarted = restore(&snapshot(&restarted)).unwrap();
            }
            // A snapshot stores `Frame::Bulks` as the array that clients see.
            let replies = |machine| apply(machine, entry).map(Reply::all);
            prop_assert_eq!(replies(&mut steady), replies(&mut restarted));
        }
        let bytes = snapshot(&steady);
        prop_assert_eq!(&snapshot(&restarted), &bytes);
        prop_assert_eq!(&snapshot(&restore(&bytes).unwrap()), &bytes);
    }

    #[test]
    fn reading_arbitrary_bytes_as_a_snapshot_does_not_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let framed = [b"SQUALLKV\x02\0\0\0".as_slice(), &bytes].concat();
        prop_assert!(restore(&framed).is_err());
    }
}
