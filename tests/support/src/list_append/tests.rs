//! A history for each anomaly, histories that must pass, and the outcome of each kind of reply.

use super::history::{Outcome, Source, Transaction};
use super::*;

/// Parses `x+1` as an append, and `x=12` as a read of the numbers 1 and 2.
fn operation(word: &str) -> Operation {
    let numbers = Vec::from_iter(word[2..].bytes().map(|digit| u64::from(digit - b'0')));
    match &word[1..2] {
        "+" => Operation::Append(word[..1].into(), numbers[0]),
        _ => Operation::Read(word[..1].into(), numbers),
    }
}

/// Parses transactions. `|` separates concurrent ones, and `;` periods of ten moments.
fn history(text: &str) -> History {
    let mut history = History::default();
    for (period, start) in text.split(';').zip((0..).step_by(10)) {
        for line in period.split('|') {
            let (mark, words) = line.trim().split_once(": ").unwrap_or(("", line));
            let client = Source::Client(Form::WritingMulti);
            let (source, outcome) = match mark {
                "final" => (Source::FinalRead, Outcome::Done),
                "refused" => (client, Outcome::Refused),
                "uncertain" => (client, Outcome::Uncertain),
                _ => (client, Outcome::Done),
            };
            let operations = words.split_whitespace().map(operation).collect();
            let time = Moment(start)..Moment(start + 5);
            history.0.push(Transaction { source, operations, time, outcome });
        }
    }
    history
}

fn cut(text: &str) -> Lists {
    history(text).0[0].reads().map(|(key, list)| (key.into(), list.into())).collect()
}

#[track_caller]
fn assert_violation(verdict: Verdict, expected: &str) {
    assert!(verdict.as_ref().is_err_and(|text| text.starts_with(expected)), "{verdict:?}");
}

#[test]
fn legal_histories_pass() {
    for text in [
        "x+1 y+2 | x= y= | x=1 y=2; final: x=1 y=2",
        "x= x+1 x=1 x+2 x=12 x+3",
        "refused: x+1 x=; uncertain: x+2 y+3 x=; final: x= y=",
        "uncertain: x+1 y+2; x= y=; x+3; final: x=31 y=2",
    ] {
        assert_eq!(history(text).check(), Ok(()), "{text}");
    }
}

#[test]
fn wrong_lists_are_rejected() {
    for (text, expected) in [
        ("x+1 | x+2 | x=12 | x=2", "two orders"),
        ("x+1; final: x=", "lost"),
        ("uncertain: x+1; x=1; final: x=", "lost"),
        ("x+1; x=11", "repeated"),
        ("y+1; x=1", "invented"),
        ("refused: x+1; x=1", "refused"),
        ("uncertain: x+1 y+2; final: x=1 y=", "torn"),
        ("x+1 x=", "own appends"),
        ("x=1 x+1", "own appends"),
        ("x+1 x+2; x=21", "own appends"),
    ] {
        assert_violation(history(text).check(), expected);
    }
}

#[test]
fn cycles_are_rejected_with_the_kinds_of_their_edges() {
    for (anomaly, text, expected) in [
        ("dirty write", "x+1 y+2 | x+3 y+4; x=13 y=42", [2, 0, 0, 0]),
        ("circular flow", "x+1 y=2 | y+2 x=1", [0, 2, 0, 0]),
        ("intermediate read", "x+1 x+2 | x=1", [0, 1, 1, 0]),
        ("fractured read", "uncertain: x+1 y+2 | x=1 y=", [0, 1, 1, 0]),
        ("unrepeatable read", "x+1 | x= x=1", [0, 1, 1, 0]),
        ("lost update", "x= x+1 | x= x+2; x=12", [1, 0, 1, 0]),
        ("write skew", "x= y+1 | y= x+2", [0, 0, 2, 0]),
        ("long fork", "x+1 | y+2 | x=1 y= | x= y=2", [0, 2, 2, 0]),
        ("stale read", "x+1; x+2; x+3; x=123; x=", [0, 0, 1, 1]),
        ("read of the future", "x=1; uncertain: x+1", [0, 1, 0, 1]),
        ("reversed writes", "x+1; x+2; x=21", [1, 0, 0, 1]),
        ("write after its reply", "x+1; x=; final: x=1", [0, 0, 1, 1]),
    ] {
        let cycle = history(text).check().expect_err(anomaly);
        let kinds = ["write-write", "write-read", "read-write", "real time"];
        assert_eq!(kinds.map(|kind| cycle.matches(kind).count()), expected, "{anomaly}: {cycle}");
    }
}

#[test]
fn cut_needs_prefixes_and_whole_transactions() {
    let history = history("x+1 y+2; x+3; z+4; refused: z+5; x=13");
    for text in ["", "x=1 y=2", "z=4", "x=13 y=2 z=4"] {
        assert_eq!(history.check_cut(&cut(text)), Ok(()), "{text}");
    }
    for (text, expected) in
        [("x=1", "torn"), ("x=3", "two orders"), ("z=45", "refused"), ("w=1", "invented")]
    {
        assert_violation(history.check_cut(&cut(text)), expected);
    }
}

#[test]
fn cut_with_times_needs_one_moment_between_them() {
    let history = history("w+1; x+2; y+3; z+4");
    let check = |text| history.check_cut_within(&cut(text), Moment(7)..Moment(27));
    for text in ["w=1", "w=1 x=2", "w=1 x=2 y=3"] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
    for text in ["", "w=1 y=3", "w=1 x=2 y=3 z=4"] {
        assert_violation(check(text), "cycle");
    }
}

/// Runs random transactions one at a time, and gives them times that overlap.
fn serial_history(seed: u64, count: u64) -> History {
    let (generator, mut random) =
        (Generator::new(Form::ALL, seed), fastrand::Rng::with_seed(!seed));
    let (mut history, mut lists) = (History::default(), Lists::new());
    for now in 10..count + 10 {
        let (form, mut operations) = generator.draw();
        let start = now - random.u64(..10);
        let (outcome, runs, end) = match random.u8(..10) {
            0 => (Outcome::Refused, false, now),
            1 => (Outcome::Uncertain, random.bool(), start),
            _ => (Outcome::Done, true, now + random.u64(..10)),
        };
        for operation in operations.iter_mut().filter(|_| runs) {
            let list = lists.entry(operation.key().into()).or_default();
            match operation {
                Operation::Append(_, number) => list.push(*number),
                Operation::Read(_, seen) => seen.clone_from(list),
            }
        }
        let (source, time) = (Source::Client(form), Moment(start)..Moment(end));
        history.0.push(Transaction { source, operations, time, outcome });
    }
    random.shuffle(&mut history.0);
    if seed.is_multiple_of(2) {
        history.add_state(Source::FinalRead, &lists, Moment(count + 20)..Moment(count + 21));
    }
    history
}

#[test]
fn random_serial_histories_pass() {
    for seed in 0..50 {
        assert_eq!(serial_history(seed, 300).check(), Ok(()), "seed {seed}");
    }
}

#[test]
fn long_history_gives_a_short_cycle() {
    let mut history = serial_history(1, 20_000);
    assert_eq!(history.check(), Ok(()));
    history.0.extend(self::history("x+1; x=").0);
    history.0.last_mut().unwrap().time = Moment(30_000)..Moment(30_001);
    assert_violation(history.check(), "cycle of 2 ");
}

/// Replies `OK` to each command but `EXEC`.
struct Exec(Option<Reply>);

impl Connection for Exec {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let reply = |command: &Command| match &command[0][..] {
            "EXEC" => self.0.clone(),
            _ => Some(Reply::Text("OK".into())),
        };
        commands.iter().map(reply).collect()
    }
}

#[test]
fn replies_give_outcomes_or_violations() {
    let error = |text: &str| Reply::Error(text.into());
    for (text, reply, expected) in [
        ("x+1", Some(Reply::Array(vec![Reply::Integer(1)])), Some(Outcome::Done)),
        ("x+1", Some(error("CLUSTERDOWN no leader")), Some(Outcome::Refused)),
        ("x+1", Some(error("UNCERTAIN")), Some(Outcome::Uncertain)),
        ("x+1", None, Some(Outcome::Uncertain)),
        ("x+1", Some(Reply::Nil), None),
        ("x+1", Some(error("CROSSSLOT")), None),
        ("x+1 y+2", Some(error("CROSSSLOT")), None),
        ("x+1 y+2", Some(Reply::Array(vec![Reply::Integer(1), error("CROSSSLOT")])), None),
    ] {
        let generator = Generator::new(Form::ALL, 0);
        let operations = text.split(' ').map(operation).collect();
        let result = generator.run(&mut Exec(reply.clone()), Form::WritingMulti, operations);
        assert_eq!(result.ok().map(|_| generator.history().0[0].outcome), expected, "{reply:?}");
    }
}
