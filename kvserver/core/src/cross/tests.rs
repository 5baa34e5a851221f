//! The participant under steps that are late, repeated or never sent.

use squall_api::partitions::GroupId;

use super::Verdict::{Busy, Committed, Gone, Granted, Run};
use super::*;

const HOME: u8 = 1;
const OTHER: u8 = 2;

fn group(number: u8) -> GroupId {
    GroupId::new(number).unwrap()
}

fn attempt(nonce: u128, epoch: u64) -> AttemptId {
    AttemptId { nonce, home: group(HOME), epoch }
}

fn entry(of: u8, index: u64) -> Position {
    Position { group: group(of), term: 1, index }
}

fn lock(attempt: AttemptId, mode: Mode, key: &'static str) -> Step {
    let named = KeySet { keys: [(0, key.into())].into(), ..KeySet::default() };
    let claim = Claim { mode, keys: if key == "*" { KeySet::EVERYTHING } else { named } };
    Step::Lock {
        attempt,
        claim,
        lease_ms: 100,
        if_locked: IfLocked::Fail,
        added_bytes: 0,
        uses_values: false,
    }
}

fn commit(attempt: AttemptId) -> Step {
    let (locks, pieces) = (vec![entry(HOME, 3), entry(OTHER, 4)], [(group(OTHER), "x".into())]);
    Step::Commit { attempt, time_ms: 0, locks, pieces: pieces.into() }
}

/// Each step and each state pass through their encoding.
fn apply<const N: usize>(state: &mut Participant, at: u8, steps: [Step; N]) -> [Verdict; N] {
    steps.map(|step| {
        let encoded = step.encode();
        assert_eq!(Step::decode(&encoded).as_ref(), Some(&step));
        assert!((0..encoded.len()).all(|end| Step::decode(&encoded.slice(..end)).is_none()));
        let ack = state.step(step, entry(at, 5), 0);
        assert_eq!(Participant::decode(&state.encode()).as_ref(), Some(&*state));
        ack.verdict
    })
}

#[test]
fn only_readers_share_a_key() {
    use Mode::{Read, Write};
    for (first, second, expected) in [
        ((Read, "a"), (Read, "*"), Granted),
        ((Write, "a"), (Write, "b"), Granted),
        ((Read, "a"), (Write, "a"), Busy),
        ((Write, "a"), (Read, "*"), Busy),
        ((Read, "*"), (Write, "b"), Busy),
    ] {
        let steps = [(1, first), (2, second)].map(|(id, it)| lock(attempt(id, 0), it.0, it.1));
        assert_eq!(apply(&mut Participant::default(), HOME, steps), [Granted, expected]);
    }
}

#[test]
fn resolved_attempt_never_commits_even_if_its_lock_is_late() {
    let (early, late, home) = (attempt(1, 0), attempt(2, 1), &mut Participant::default());
    let steps = [lock(early, Mode::Write, "a"), Step::Resolve { attempt: early }, commit(early)];
    assert_eq!(apply(home, HOME, steps), [Granted, Gone, Gone]);
    let steps = [Step::Resolve { attempt: late }, lock(late, Mode::Write, "a"), commit(late)];
    assert_eq!(apply(home, HOME, steps), [Gone; 3]);
    assert_eq!(apply(home, HOME, [lock(attempt(3, 2), Mode::Write, "a")]), [Granted]);
}

#[test]
fn outbox_stays_until_it_is_forgotten_and_each_step_has_its_needs() {
    let (attempt, [home, other]) = (attempt(1, 0), &mut <[Participant; 2]>::default());
    let steps = [lock(attempt, Mode::Write, "a"), commit(attempt), Step::Resolve { attempt }];
    assert_eq!(apply(home, HOME, steps), [Granted, Run, Committed]);
    assert!(matches!(Vec::from_iter(home.overdue(u64::MAX))[..], [Overdue::Outbox(..)]));
    assert!(home.needs().eq([entry(OTHER, 4)]));

    let finish = Step::Finish { attempt, time_ms: 0, commit: entry(HOME, 5), runner: Runner::Home };
    let steps = [lock(attempt, Mode::Write, "b"), finish.clone(), finish];
    assert_eq!(apply(other, OTHER, steps), [Granted, Run, Committed]);
    assert!(other.needs().eq([entry(HOME, 5)]));

    apply(home, HOME, [Step::Forget { attempts: vec![attempt], finishes: vec![entry(OTHER, 5)] }]);
    assert!(home.is_idle() && home.needs().eq([entry(OTHER, 5)]));
}

#[test]
fn only_a_read_lock_ends_by_itself() {
    let (reader, writer, state) = (attempt(1, 0), attempt(2, 0), &mut Participant::default());
    apply(state, OTHER, [lock(reader, Mode::Read, "a"), lock(writer, Mode::Write, "b")]);
    assert!(!state.expire(99) && state.overdue(99).next().is_none());
    assert!(state.expire(100) && state.overdue(100).eq([Overdue::Lock(writer)]));
    apply(state, OTHER, [Step::Release { attempt: writer, decision: Some(entry(HOME, 9)) }]);
    assert!(state.is_idle() && state.needs().eq([entry(HOME, 9)]));
}
