//! Runs logs of text commands through a fork, and applies its repairs as `kvctl` does.

use squall_client::kvctl::replayer::Fork as _;

use super::*;

struct History {
    fork: Fork,
}

impl History {
    /// The line that begins with `!` is undone.
    fn of(lines: &[&str]) -> Self {
        let first = lines.iter().position(|line| line.starts_with('!')).unwrap();
        let entry = EntryName::of(GroupId::ROOT, first as u64 + 2, 0);
        let omissions = [Omission { entry, commands: Vec::new() }];
        let states = [State::empty(), State::empty()];
        let mut history = Self { fork: Fork::new(states, &omissions, std::env::temp_dir()) };
        history.append(Proposal::raise(crate::features::LEVEL, 1).encode());
        lines.iter().for_each(|line| history.write(line.trim_start_matches('!')));
        history
    }

    fn append(&mut self, data: Bytes) {
        let index = self.fork.last_index() + 1;
        self.fork
            .apply(&[types::Entry { index, term: 1, kind: EntryKind::Command, data }])
            .unwrap();
    }

    fn send(&mut self, commands: Vec<Vec<Bytes>>) {
        self.append(Proposal { commands, value_bytes_max: 1 << 20, ..Proposal::tick(1) }.encode());
    }

    fn write(&mut self, line: &str) {
        self.send(vec![words(line)]);
    }

    fn repairs(&mut self) -> Vec<Vec<Bytes>> {
        let repairs = self.fork.next_repairs(&|_| true).unwrap();
        repairs.iter().map(|repair| repair.command(self.fork.omitted(), None)).collect()
    }

    fn undo(mut self) -> Self {
        for _ in 0..3 {
            let repairs = self.repairs();
            self.send(repairs);
        }
        assert!(self.repairs().is_empty());
        self
    }

    /// Returns the cluster's reply, as words.
    fn read(&mut self, line: &str) -> String {
        fn text(frame: Frame) -> String {
            match frame.expand() {
                Frame::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
                Frame::Integer(number) => number.to_string(),
                Frame::Array(all) | Frame::Set(all) => {
                    Vec::from_iter(all.into_iter().map(text)).join(" ")
                }
                other => format!("{other:?}"),
            }
        }
        let (machine, position) = (&mut self.fork.actual.machine, LogPosition::default());
        text(run(machine, 0, Call::unchecked(words(line)), position))
    }
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

#[test]
fn writes_before_and_after_a_flush_are_all_kept() {
    let mut history = History::of(&[
        "INCRBY count 100",
        "RPUSH log a b",
        "MSET old 1 gone 1 reset 1",
        "!FLUSHALL",
        "INCR count",
        "RPUSH log c",
        "DEL gone",
        "SET reset 2",
    ])
    .undo();
    assert_eq!(history.read("MGET count old gone reset"), "101 1 Nil 2");
    assert_eq!(history.read("LRANGE log 0 -1"), "a b c");
    let doubts = history.fork.take_doubts();
    assert_eq!((doubts.other_replies, doubts.examples[0].command), (3, "incr"));
}

#[test]
fn write_between_a_comparison_and_its_repair_is_kept() {
    let mut history = History::of(&["INCRBY count 100", "SADD set a b", "!FLUSHALL", "INCR count"]);
    let stale = history.repairs();
    history.write("INCR count");
    history.write("SREM set a");
    history.send(stale);
    let mut history = history.undo();
    assert_eq!(history.read("GET count"), "102");
    assert_eq!(history.read("SMEMBERS set"), "b");
}

#[test]
fn consumers_take_only_the_elements_that_they_have_seen() {
    for (push, pop, expected) in [
        ("RPUSH", "LPOP jobs", "1 3 5"),
        ("LPUSH", "RPOP jobs", "5 3 1"),
        ("LPUSH", "LMOVE jobs busy RIGHT LEFT", "5 3 1"),
        ("RPUSH", "EVAL return(redis.call('LPOP',KEYS[1])) 1 jobs", "1 3 5"),
    ] {
        let [old, new, newer] = ["1 2 3", "4", "5"].map(|jobs| format!("{push} jobs {jobs}"));
        let lines = [&old, "!FLUSHALL", pop, &new, pop, pop, "LREM jobs 1 2", &newer];
        assert_eq!(History::of(&lines).undo().read("LRANGE jobs 0 -1"), expected, "{pop}");
    }
    let lines = ["ZADD due 1 a 2 b", "!DEL due", "ZADD due 3 c 0.5 d 4 e", "ZPOPMIN due 2"];
    assert_eq!(History::of(&lines).undo().read("ZRANGE due 0 -1"), "a b e");
}

#[test]
fn conditions_on_versions_have_the_outcome_that_the_client_saw() {
    let mut history = History::of(&["MSET a 1 b 1 c 1", "!FLUSHALL", "DEL b", "SET other 1"]);
    let version = history.read("VERSION other");
    history.write(&format!("EXCAS other 2 {version}"));
    history.write("TRANSACTION 1 a 0 3 INCRBY a 5");
    history.write("TRANSACTION 1 c 7777 2 DEL c");
    assert_eq!(history.undo().read("MGET other a c"), "2 6 1");
}

#[test]
fn omitted_write_is_taken_back_from_under_later_ones() {
    let lines = ["HSET user name ann", "!HSET user name bob role x", "HSET user age 3"];
    assert_eq!(History::of(&lines).undo().read("HMGET user name role age"), "ann Nil 3");
    assert_eq!(History::of(&["!SET new 1"]).undo().read("EXISTS new"), "0");
}

#[test]
fn undone_push_takes_no_other_job_with_it() {
    let taken = ["!RPUSH jobs bad worse", "RPUSH jobs good fine", "LPOP jobs"];
    assert_eq!(History::of(&taken).undo().read("LRANGE jobs 0 -1"), "good fine");
    let again = ["!ZADD due 1 bad 2 again", "ZADD due 3 good", "ZPOPMIN due", "ZADD due 4 again"];
    assert_eq!(History::of(&again).undo().read("ZRANGE due 0 -1"), "good again");
}

#[test]
fn trim_consumes_or_caps() {
    let mut lines = ["RPUSH jobs 1 2 3", "!FLUSHALL", "RPUSH jobs 4 5", "LTRIM jobs 1 -1"];
    assert_eq!(History::of(&lines).undo().read("LRANGE jobs 0 -1"), "1 2 3 5");
    lines[3] = "LTRIM jobs -3 -1";
    assert_eq!(History::of(&lines).undo().read("LRANGE jobs 0 -1"), "3 4 5");
}

#[test]
fn queue_that_was_replaced_gets_no_old_elements() {
    let lines = ["RPUSH jobs 1", "!FLUSHALL", "LPOP jobs", "RPUSH new 2", "RENAME new jobs"];
    assert_eq!(History::of(&lines).undo().read("LRANGE jobs 0 -1"), "2");
}

#[test]
fn undone_script_is_still_known_by_its_hash() {
    let script = "return(redis.call('INCRBY','count',ARGV[1]))";
    let mut history = History::of(&[&format!("!EVAL {script} 0 1000")]);
    let hash = history.read(&format!("SCRIPT LOAD {script}"));
    history.write(&format!("EVALSHA {hash} 0 1"));
    assert_eq!(history.undo().read("GET count"), "1");
}

#[test]
fn acknowledged_write_stays_and_refused_one_stays_refused() {
    let lines =
        ["MSET key text old 1", "!FLUSHALL", "RPUSH key a", "RPUSH key b", "RENAME old new"];
    let mut history = History::of(&lines).undo();
    assert_eq!(history.read("LRANGE key 0 -1"), "a b");
    assert_eq!(history.read("MGET old new"), "1 Nil");
}
