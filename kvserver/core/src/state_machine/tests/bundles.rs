//! Entries with the requests of several clients.

use super::*;

fn requests(all: &[((u128, u64), &str)]) -> Vec<Entry> {
    let request = |(position, (session, lines)): (u32, &(_, &str))| {
        let proposal =
            Proposal { session: Some(*session), value_bytes_max: 9, ..Proposal::tick(7) };
        Entry::new(proposal.map(|_| batch(lines)), LeaderMemory::default(), position)
    };
    (0..).zip(all).map(request).collect()
}

fn machine() -> KvStateMachine {
    let mut machine = KvStateMachine::new(OPTIONS);
    machine.apply(&Proposal::raise(features::LEVEL, 1).encode()).unwrap();
    machine
}

fn run(machine: &mut KvStateMachine, requests: &[Entry]) -> Vec<String> {
    let mut run = |request| match machine.apply_entry(request, LogPosition::default(), None) {
        Ok(outcome) => Vec::from_iter(outcome.replies.iter().map(show)).join(" "),
        Err(_) => "skipped".into(),
    };
    requests.iter().map(&mut run).collect()
}

#[test]
fn bundle_keeps_its_bytes() {
    let entry = Entry::encode_all(&requests(&[((1, 2), "GET k"), ((3, 4), "")]));
    let id = |id: u128| id.to_le_bytes();
    let parts: [&[u8]; 5] =
        [&[3, 0, 7, 9, 2], &id(1), &[2, 0, 0, 0, 1, 20, 1, 1, b'k'], &id(3), &[4, 0, 0, 0, 0]];
    assert_eq!(entry, parts.concat());
    assert_eq!(Entry::encode_all(&Entry::decode_all(&entry).unwrap()), entry);
    assert_eq!(Proposal::decode(&entry).unwrap().commands, [words("get k")]);
    for end in 0..entry.len() {
        assert!(Entry::decode_all(&entry.slice(..end)).is_err(), "{end}");
    }
    assert!(Entry::decode_all(&[&entry[..], &[0]].concat().into()).is_err());
}

#[test]
fn each_request_runs_once_and_fails_alone() {
    let all =
        [((1, 1), "InCr a"), ((2, 5), "INCR a"), ((1, 1), "INCR a"), ((3, 1), "incr a;GET a")];
    let parsed = requests(&all);
    let decoded = Entry::decode_all(&Entry::encode_all(&parsed)).unwrap();
    let (mut leader, mut follower) = (machine(), machine());
    for _ in 0..2 {
        assert_eq!(run(&mut leader, &parsed), ["1", "skipped", "1", "2 2"]);
        assert_eq!(run(&mut follower, &decoded), ["1", "skipped", "1", "2 2"]);
    }
    assert_eq!(snapshot(&leader), snapshot(&follower));
}

#[test]
fn requests_get_different_random_numbers() {
    let members = Vec::from_iter((0..100).map(|member| member.to_string())).join(" ");
    let mut machine = machine();
    run(&mut machine, &requests(&[((9, 1), &format!("SADD set {members}"))]));
    let draw = "SRANDMEMBER set -20";
    let drawn = run(&mut machine, &requests(&[((1, 1), draw), ((2, 1), draw)]));
    assert_ne!(drawn[0], drawn[1]);
}

#[test]
fn requests_stop_once_the_admitted_size_is_reached() {
    let mut machine = machine();
    let bytes_max = core::num::NonZeroU64::new(machine.store.counted_bytes() + 1000);
    let admission = Admission { bytes_max, ..Admission::default() };
    let mut stops = |all: &[_]| {
        let admit = |it: Entry| Entry::admitted(it.proposal, admission, it.position);
        let entry = Entry::encode_all(&Vec::from_iter(requests(all).into_iter().map(admit)));
        let apply = |request| machine.apply_entry(request, LogPosition::default(), None).unwrap();
        let requests = Entry::decode_all(&entry).unwrap();
        Vec::from_iter(requests.iter().map(apply).map(|outcome| outcome.stop))
    };
    let large = format!("SET large {}", "x".repeat(2000));
    let bundle = [((1, 1), &*large), ((2, 1), "SET k v"), ((3, 1), "GET k")];
    assert_eq!(stops(&bundle), [None, Some(Stop::Outgrown), None]);
    assert_eq!(stops(&[((2, 1), "SET k v")]), [Some(Stop::Outgrown)]);
    assert_eq!(stops(&[((4, 1), "DEL large")]), [None]);
    assert_eq!(stops(&[((2, 1), "SET k v")]), [None]);
}

#[test]
fn released_method_applies_all_requests() {
    let entry = Entry::encode_all(&requests(&[((2, 5), "INCR a"), ((1, 1), "INCR a")]));
    let replies = machine().apply(&entry).unwrap();
    assert!(matches!(replies[..], [squall_resp::Reply::Error(_), squall_resp::Reply::Integer(1)]));
}
