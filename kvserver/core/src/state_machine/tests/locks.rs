//! What locks and pieces mean for the other features of one partition.

use core::ops::ControlFlow::{Break, Continue};

use squall_api::partitions::GroupId;

use super::*;
use crate::command::{Confirmation, DraftRequest, Stamp, guarded};
use crate::cross::{AttemptId, Claim, IfLocked, Position, Runner, Step};

const LEASE_MS: u64 = 500;

fn attempt() -> AttemptId {
    AttemptId { nonce: 77, home: GroupId::new(9).unwrap(), epoch: 0 }
}

fn start(lines: &str) -> Replicas {
    let mut replicas = Replicas::at_level(features::LEVEL);
    replicas.run(lines);
    replicas
}

impl Replicas {
    pub(super) fn lock(&mut self, lines: &str) -> String {
        let (request, attempt, if_locked) = (batch(lines), attempt(), IfLocked::Fail);
        let claim = Claim::of(&request.calls, 0);
        let lock = Step::Lock {
            attempt,
            claim,
            lease_ms: LEASE_MS,
            if_locked,
            added_bytes: 0,
            uses_values: false,
        };
        self.apply(0, &lock.to_batch_for(&request))
    }

    pub(super) fn release(&mut self) {
        self.restore_one();
        self.apply(0, &Step::Release { attempt: attempt(), decision: None }.to_batch());
    }

    /// Returns the reply of the piece.
    fn finish(&mut self, lines: &str, time_ms: u64, runner: Runner) -> String {
        let commit = Position { group: attempt().home, term: 1, index: 1 };
        let calls = vec![guarded(0, core::iter::empty(), batch(lines).calls).unwrap()];
        let finish = Step::Finish { attempt: attempt(), time_ms, commit, runner };
        self.restore_one();
        let replies = self.apply(0, &finish.with_piece(Batch { calls, ..Batch::default() }));
        replies.rsplit(", ").next().unwrap().into()
    }

    fn query(&self, batch: &Batch) -> BatchOutcome {
        match self.machines[0].admit_reads(self.now_ms, batch) {
            Continue(now_ms) => self.machines[0].query_batch(now_ms, batch, &mut Random(1)),
            Break(outcome) => outcome,
        }
    }

    /// Reads in two rounds, at a time `ahead_ms` of the first. The finding precedes the replies.
    fn read_around(&mut self, lines: &str, ahead_ms: u64, between: impl Fn(&mut Self)) -> String {
        let calls = vec![Stamp::request(&Claim::of(&batch(lines).calls, 0).keys)];
        let stamp =
            Stamp::of(&self.query(&Batch { calls, ..Batch::default() }).replies[0]).unwrap();
        between(self);
        let second = Confirmation {
            stamp,
            time_ms: stamp.time_ms + ahead_ms,
            may_lag: false,
            locked_by: None,
        };
        show(&Frame::Array(self.query(&second.before(batch(lines))).replies))
    }
}

#[test]
fn every_way_to_a_locked_key_stops_without_effect() {
    let mut replicas = start("SET a 1;RPUSH list 1;SELECT 1;SET a 2");
    replicas.lock("INCR a");
    let script = "\"redis.call('incr', 'n') redis.pcall('get', 'a')\"";
    for lines in [
        "GET a",
        "INCR n;MSET n 1 a 2",
        "DBSIZE",
        "FLUSHALL",
        "SWAPDB 0 1",
        "SORT list BY *",
        "SORT list STORE a",
        "SELECT 1;MOVE a 0",
        "SELECT 1;COPY a a DB 0 REPLACE",
        "TRANSACTION 1 a 1 2 INCR n",
        &format!("EVAL {script} 0"),
        &format!("INCR n;EVAL {script} 0"),
        &format!("TRANSACTION 0 2 INCR n 3 EVAL {script} 0"),
    ] {
        assert_eq!(replicas.request(5, Waiting::Never, lines), "Locked", "{lines}");
    }
    assert_eq!(replicas.query(&batch("GET n;GET a")).stop, Some(Stop::Locked));
    let pipeline = Batch { may_postpone: true, ..batch(&format!("INCR n;EVAL {script} 0")) };
    assert_eq!(replicas.apply(0, &pipeline), "1, Postponed");
    assert_eq!(replicas.run("GET n;SELECT 1;GET a"), "1, OK, 2");
    replicas.release();
    assert_eq!(replicas.request(5, Waiting::Never, "INCR a"), "2", "with the same number");
}

#[test]
fn read_lock_stops_only_writes_until_its_lease_ends() {
    let mut replicas = start("SET a 1");
    replicas.lock("KEYS *");
    assert_eq!([replicas.run("GET a"), replicas.run("INCR b")], ["1", "Locked"]);
    replicas.now_ms += LEASE_MS;
    assert_eq!(replicas.machines[0].tick_due_ms(), Some(replicas.now_ms));
    assert_eq!(replicas.run("INCR b"), "1");
}

#[test]
fn piece_runs_once_at_its_time_despite_expiry_and_a_new_setting() {
    let mut replicas = start("SET a 1 PX 10;SET b 1 PX 20");
    let time_ms = replicas.now_ms;
    replicas.lock("INCR a");
    replicas.now_ms += 50;
    replicas.run("CONFIG SET read-only yes");
    assert_eq!(replicas.machines[0].stored_stats().keys, 1);
    assert_eq!(replicas.machines[0].tick_due_ms(), None);
    for runner in [Runner::Home, Runner::ClientsNode] {
        assert_eq!(replicas.finish("INCR a;PTTL a;PERSIST a", time_ms, runner), "[2 10 1]");
    }
    assert_eq!(replicas.run("GET a"), "2");
    assert!(replicas.lock("DEL a").starts_with("READONLY"));
}

#[test]
fn waiter_and_returning_element_wait_for_the_lock() {
    let mut replicas = start("");
    replicas.block(1, "BLMOVE from to LEFT LEFT 0");
    replicas.lock("DEL to");
    assert_eq!([replicas.run("RPUSH from x"), replicas.woken()], ["1", ""]);
    replicas.release();
    assert_eq!(replicas.run("LLEN to"), "1");

    replicas.lock("DEL to");
    replicas.request(0, Waiting::Absent(vec![owner_of(1)]), "");
    assert_eq!(replicas.run("LLEN from"), "0");
    replicas.release();
    replicas.now_ms += 1;
    assert_eq!(replicas.run("LLEN from;LLEN to"), "1, 0");
}

#[test]
fn second_round_finds_each_change_of_its_keys() {
    let read =
        |between: &dyn Fn(&mut Replicas)| start("SET a 1").read_around("MGET a b", 0, between);
    assert_eq!(read(&|it| drop(it.run("SET other 1"))), "[0 [1 Nil]]");
    assert_eq!(read(&|it| drop(it.lock("SET b 1"))), "[1 1]");
    for lines in ["SET a 1", "DEL a", "SET b 1;DEL b", "RENAME a b", "EXPIRE a 9", "FLUSHDB"] {
        assert_eq!(read(&|it| drop(it.run(lines))), "[1 1]", "{lines}");
    }
    assert_eq!(start("").read_around("KEYS *", 0, |it| drop(it.run("SET c 1"))), "[1 1]");
}

#[test]
fn second_round_shows_expiries_as_of_the_common_time() {
    let read = |ahead_ms, later_ms| {
        start("SET a 1 PX 10").read_around("PTTL a", ahead_ms, |it| it.now_ms += later_ms)
    };
    assert_eq!([read(4, 50), read(10, 50), read(10, 5)], ["[0 6]", "[0 -2]", "[2 2]"]);
}

#[test]
fn draft_keeps_its_writes_private_and_needs_its_lock_and_each_request_once() {
    let draft = |replicas: &mut Replicas, earlier_requests, lines| {
        let request = DraftRequest {
            edition: 0,
            attempt: attempt(),
            time_ms: replicas.now_ms,
            earlier_requests,
        };
        let calls = vec![guarded(0, core::iter::empty(), batch(lines).calls).unwrap()];
        let batch = request.before(Batch { calls, ..Batch::default() });
        show(&replicas.machines[0].query_draft(&batch, 100).replies[1])
    };
    let replicas = &mut start("RPUSH a x");
    assert_eq!(draft(replicas, 0, "LLEN a"), "Nil");
    replicas.lock("RPUSH a y");
    assert_eq!(draft(replicas, 0, "RPUSH a y"), "[2]");
    for wrong_count in [0, 2] {
        assert_eq!(draft(replicas, wrong_count, "RPUSH a z"), "Nil");
    }
    assert_eq!(draft(replicas, 1, "LRANGE a 0 -1"), "[[x y]]");
    replicas.release();
    assert_eq!(draft(replicas, 2, "LLEN a"), "Nil");
    assert_eq!(replicas.run("LRANGE a 0 -1"), "[x]");
}
