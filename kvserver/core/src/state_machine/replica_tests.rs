//! Two replicas that apply the same entries, one of them restored from snapshots in between.

mod scripts;

use fastrand::Rng;
use squall_api::features;
use squall_resp::split_inline;

use super::tests::{apply, snapshot};
use super::*;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Group, Owner, Random, Spec, Waiting, flag, table};

const OPTIONS: MachineOptions = MachineOptions { hash_key: 9, sessions: SessionLimits::DEFAULT };

fn words(line: &str) -> Vec<Bytes> {
    split_inline(line.as_bytes()).unwrap()
}

/// Each client is on a node of its own.
fn owner_of(client: u64) -> Owner {
    Owner { node_id: client, run: 0 }
}

fn show(reply: &Frame) -> String {
    match reply.clone().expand() {
        Frame::Status(text) | Frame::Error(text) => text.into(),
        Frame::Integer(number) => number.to_string(),
        Frame::Double(number) => number.to_string(),
        Frame::Bulk(bytes) => text(&bytes).into(),
        Frame::Array(items) | Frame::Set(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// All that an entry produces on one replica.
#[derive(Debug, PartialEq)]
struct Effects {
    /// With the reason for a stop as the last one.
    replies: Vec<String>,
    woken: Vec<String>,
    messages: Vec<crate::store::Message>,
    changes: Vec<crate::store::Change>,
}

impl Effects {
    fn of(machine: &mut KvStateMachine, entry: &Entry, position: LogPosition) -> Self {
        let outcome = machine.apply_entry(entry, position, None).unwrap();
        let mut replies = Vec::from_iter(outcome.replies.iter().map(show));
        replies.extend(outcome.stop.map(|stop| format!("{stop:?}")));
        let Notifications { messages, wakeups } = machine.take_notifications();
        let woken = wakeups.iter().map(|Wakeup { token, cause, .. }| match cause {
            WakeupCause::Reply(reply) => format!("{token}: {}", show(reply)),
            WakeupCause::Suspended => format!("{token}: repeat"),
        });
        let changes = machine.take_changes().collect();
        Self { replies, woken: woken.collect(), messages, changes }
    }
}

struct Replicas {
    machines: [KvStateMachine; 2],
    now_ms: u64,
    term: u64,
    /// Tokens with their replies.
    woken: Vec<String>,
}

impl Replicas {
    fn new() -> Self {
        Self {
            machines: [OPTIONS; 2].map(KvStateMachine::new),
            now_ms: 1_000_000,
            term: 1,
            woken: Vec::new(),
        }
    }

    fn apply(&mut self, client: u64, batch: &Batch) -> String {
        let session = (client > 0).then_some((client.into(), 1));
        let proposal = Proposal {
            session,
            value_bytes_max: 1 << 16,
            ..Proposal::raise(features::TYPES, self.now_ms)
        };
        let entry =
            Entry::decode(&proposal.map(|_| batch).encode_batch(LeaderMemory::default())).unwrap();
        let position = LogPosition { index: self.now_ms, term: self.term };
        let [first, second] =
            self.machines.each_mut().map(|machine| Effects::of(machine, &entry, position));
        assert_eq!(first, second, "{batch:?}");
        self.woken.extend(first.woken);
        first.replies.join(", ")
    }

    fn restore_one(&mut self) {
        let [first, second] = self.machines.each_ref().map(snapshot);
        assert!(first == second && self.machines[0].stats(0) == self.machines[1].stats(0));
        self.machines[1] = KvStateMachine::read_snapshot(OPTIONS, &mut &second[..]).unwrap();
    }

    fn request(&mut self, client: u64, waiting: Waiting, lines: &str) -> String {
        self.restore_one();
        self.apply(
            client,
            &Batch { waiting, ..Vec::from_iter(lines.split_terminator(';').map(words)).into() },
        )
    }

    fn run(&mut self, lines: &str) -> String {
        self.request(0, Waiting::Never, lines)
    }

    fn block(&mut self, client: u64, line: &str) -> String {
        self.request(client, Waiting::Allowed { owner: owner_of(client), token: client }, line)
    }

    fn woken(&mut self) -> String {
        std::mem::take(&mut self.woken).join(", ")
    }
}

#[test]
fn waiters_are_served_in_order_after_the_script_and_a_retry_gets_the_same_element() {
    let mut replicas = Replicas::new();
    for (client, line) in
        [(3, "BLPOP a 0"), (1, "BLMOVE a b LEFT LEFT 0"), (2, "BRPOP c b 0"), (4, "BLPOP a 0")]
    {
        assert_eq!(replicas.block(client, line), "Blocked");
    }
    assert_eq!(replicas.block(3, "BLPOP a 0"), "Blocked");
    assert_eq!(
        replicas.run(
            r#"EVAL "redis.call('rpush','a','x','y') return redis.call('llen','a')" 0; DBSIZE"#
        ),
        "2, 0"
    );
    assert_eq!(replicas.woken(), "3: [a x], 1: y, 2: [b y]");
    assert_eq!(replicas.block(3, "BLPOP a 0"), "[a x]");
    assert_eq!(replicas.request(2, Waiting::Cancel, "BRPOP c b 0"), "[b y]");
}

#[test]
fn waiters_that_timed_out_or_were_cancelled_take_nothing() {
    let mut replicas = Replicas::new();
    replicas.block(1, "BLPOP a 1");
    replicas.block(2, "BLPOP a 0");
    replicas.now_ms += 1001;
    assert_eq!(
        [2, 3].map(|client| replicas.request(client, Waiting::Cancel, "BLPOP a 0")),
        ["NilArray"; 2]
    );
    assert_eq!(replicas.run("RPUSH a x"), "1");
    assert_eq!(
        replicas.block(3, "BLPOP a 0"),
        "NilArray",
        "a request that comes after its cancellation"
    );
    assert_eq!(
        (replicas.run("LLEN a"), replicas.woken()),
        ("1".into(), "1: NilArray, 2: NilArray".into())
    );
}

#[test]
fn a_new_leader_serves_only_the_waiters_of_nodes_that_it_has_reached() {
    let mut replicas = Replicas::new();
    for client in 1..=3 {
        replicas.block(client, "BLPOP a 0");
    }
    replicas.term += 1;
    assert_eq!(replicas.run("RPUSH a x; LLEN a"), "1, 1");
    replicas.request(0, Waiting::Absent(vec![owner_of(1)]), "");
    assert_eq!(replicas.woken(), "1: repeat, 2: [a x]");
    replicas.block(1, "BLPOP a 0");
    replicas.run("RPUSH a y");
    assert_eq!(replicas.woken(), "1: [a y]", "it has kept its place");
}

#[test]
fn expired_fields_are_absent_before_they_are_purged_and_the_last_takes_the_key() {
    let mut replicas = Replicas::new();
    let set = "HSET h a 1 b 2 c 3 d 4; HPEXPIRE h 10 FIELDS 2 a x; HEXPIRE h 2 GT FIELDS 1 b; \
        HEXPIRE h 2 NX FIELDS 3 a b c";
    assert_eq!(replicas.run(set), "4, [1 -2], [0], [0 1 1]");
    let change = "HINCRBY h b 1; HSET h c 5; HTTL h FIELDS 3 a b c; HPERSIST h FIELDS 1 c; \
        HEXPIREAT h 1 FIELDS 2 c d";
    assert_eq!(replicas.run(change), "3, 0, [1 2 -1], [-1], [2 2]");
    let reads = Batch::from(["HKEYS h", "HLEN h", "EXISTS h", "DBSIZE"].map(words).to_vec());
    let read_after = |ms| {
        show(&Frame::Array(
            replicas.machines[0].query_batch(replicas.now_ms + ms, &reads, &mut Random(0)).replies,
        ))
    };
    assert_eq!([9, 10, 2000].map(read_after), ["[[a b] 2 1 1]", "[[b] 1 1 1]", "[[] 0 0 0]"]);
    assert!(
        replicas.machines[0]
            .shows_unlogged_expiry(replicas.now_ms + 10, &vec![words("HLEN h")].into())
    );
    replicas.now_ms += 2000;
    replicas.run("");
    assert_eq!(replicas.machines[0].stats(0).store_bytes, 0);
}

#[test]
fn a_postponed_script_and_the_calls_after_it_change_nothing() {
    let mut replicas = Replicas::new();
    let calls = ["INCR a", r#"EVAL "for i = 1, 100 do redis.call('incr','a') end" 0"#, "INCR a"];
    assert_eq!(
        replicas.apply(
            1,
            &Batch {
                may_postpone: true,
                trial_steps: Some(5000),
                ..calls.map(words).to_vec().into()
            }
        ),
        "1, Postponed"
    );
    assert_eq!(replicas.run("GET a"), "1");
}

#[test]
fn the_upgrade_keeps_every_key_and_orders_one_large_slot() {
    let mut replicas = Replicas::new();
    let commands = (0..3000)
        .map(|key| words(&format!("SET {{tag}}{key} v EX 9999")))
        .chain([words("LPUSH l 1")])
        .collect();
    let entry = Proposal { commands, ..Proposal::raise(3, 1) }.encode();
    for machine in &mut replicas.machines {
        assert!(
            apply(machine, &entry).unwrap()[3000].is_error(),
            "an earlier release knows no lists"
        );
        machine.take_changes().for_each(drop);
    }
    assert_eq!(
        replicas.run("LPUSH {tag} 1; DEL {tag}7; VERSION {tag}8; DBSIZE"),
        "1, 1, [9], 3000"
    );
    let mut cursor = 0;
    let mut keys = std::collections::BTreeSet::new();
    for _ in 0..30 {
        let page = replicas.machines[0].store.scan(cursor, 100, None, 0);
        assert!(
            page.cursor == 0 || page.cursor >> 34 == crate::store::hash::key_slot(b"tag") as u64
        );
        keys.extend(page.keys);
        cursor = page.cursor;
    }
    assert_eq!((cursor, keys.len()), (0, 3000));
    replicas.restore_one();
}

const EDGES: &str = "0 -1 -2 64 1000 0.5 1e308 -1e308 1e-320 inf -inf nan '' (1 [a - + $ > * 1-1 \
    5-* # i64 u63 i1 #3 ~ 85.05112878 180 -180 SAT FAIL 4294967295 9223372036854775807 \
    -9223372036854775808 -9223372036854775807 4611686018427387904 \
    18446744073709551615-18446744073709551615 hash*->1";

/// Follows the syntax of a command loosely.
fn random_command(random: &mut Rng, spec: &Spec, edges: &[Bytes]) -> Vec<Bytes> {
    let mut args = words(&spec.name.replace('|', " "));
    let spaced = ["[", "]", "<", ">", "|"]
        .iter()
        .fold(spec.syntax.to_owned(), |syntax, sign| syntax.replace(sign, &format!(" {sign} ")));
    // For each open bracket, how many alternatives are still to be skipped.
    let mut skips: Vec<i32> = Vec::new();
    for word in spaced.split_whitespace() {
        match word {
            "[" | "<" => skips.push(random.i32(0..if word == "[" { 4 } else { 2 })),
            "]" | ">" => _ = skips.pop(),
            "|" => *skips.last_mut().unwrap() -= 1,
            _ if skips.iter().any(|skip| *skip != 0) => {}
            "..." => args.extend(
                (0..[0, 0, 0, 0, 2, 300][random.usize(..6)])
                    .map(|_| Bytes::from(random.u16(..900).to_string())),
            ),
            _ if !word.contains(char::is_lowercase) => args.push(word.to_owned().into()),
            _ if ["key", "source", "dest", "src", "dst"]
                .iter()
                .any(|key| word.starts_with(key)) =>
            {
                let group = if spec.group == Group::Generic || random.u8(..20) == 0 {
                    random.choice(table()).unwrap().group
                } else {
                    spec.group
                };
                args.push(format!("{}{}", group.name(), random.u8(..2)).into());
            }
            "id" if random.bool() => args.push(">".into()),
            "group" | "groupname" | "numkeys" if random.u8(..9) > 0 => args.push("1".into()),
            "type" | "encoding" => {
                args.push(format!("{}{}", ["i", "u"][random.usize(..2)], random.u8(..66)).into())
            }
            _ if random.u8(..3) == 0 => args.push(random.choice(edges).unwrap().clone()),
            _ => args.push(random.u8(..4).to_string().into()),
        }
    }
    args
}

/// `SQUALL_FUZZ_SECONDS` makes it run that long, from a fresh seed.
#[test]
#[ignore = "long: `make test-long`"]
fn fuzzed_commands_leave_equal_replicas_and_a_stopped_script_leaves_nothing() {
    let seconds =
        std::env::var("SQUALL_FUZZ_SECONDS").ok().map(|seconds| seconds.parse::<u64>().unwrap());
    let mut random = seconds.map_or(Rng::with_seed(1), |_| Rng::new());
    let started = std::time::Instant::now();
    println!("seed {}", random.get_seed());
    let is_drawn = |spec: &&Spec| {
        spec.action.is_of_store() && !spec.has(flag::LUA | flag::ADMIN) && spec.word != "script"
    };
    let (specs, edges, mut replicas) =
        (Vec::from_iter(Spec::all().filter(is_drawn)), words(EDGES), Replicas::new());
    let stopped =
        r#"EVAL "redis.pcall(unpack(ARGV)) redis.pcall(unpack(ARGV)) while true do end" 0"#;
    replicas.run("CONFIG SET notify-keyspace-events KEAn script-steps-max 200000");
    for round in (1..).take_while(|round| {
        seconds.map_or(*round < 20_000, |seconds| started.elapsed().as_secs() < seconds)
    }) {
        let spec = *random.choice(&specs).unwrap();
        let args = random_command(&mut random, spec, &edges);
        // Such counts only make replies of 512 MiB.
        let is_huge = spec.name.contains("rand")
            && args.iter().any(|argument| argument.len() > 9 && argument[0] == b'-');
        let Some(call) = Call::find(args.clone()).ok().filter(|_| !is_huge) else { continue };
        replicas.now_ms += random.u64(..3);
        if round > 5000 && spec.group != Group::Server && random.u8(..30) == 0 {
            // Below this level, such scripts can diverge.
            replicas.raise(features::LEVEL);
            let script = scripts::random_script(&mut random, args.clone());
            replicas.apply(0, &script);
            replicas.read(0, &script);
        }
        if spec.has(flag::WRITE) && random.u8(..40) == 0 {
            replicas.run(stopped);
            let records = |replicas: &Replicas| {
                let mut bytes = Vec::new();
                let mut store = KvStateMachine::read_snapshot(
                    OPTIONS,
                    &mut &snapshot(&replicas.machines[0])[..],
                )
                .unwrap()
                .store;
                store.scripts = Default::default();
                store.view().write(&mut bytes).unwrap();
                bytes
            };
            let before = records(&replicas);
            assert!(
                replicas
                    .apply(0, &vec![[words(stopped), args].concat()].into())
                    .contains("script-steps-max")
            );
            assert!(records(&replicas) == before, "{call:?}");
        }
        if spec.group != Group::Server || random.u8(..30) == 0 {
            let (client, waiting) = if call.may_block() {
                (round, Waiting::Allowed { owner: owner_of(1), token: 1 })
            } else {
                (0, Waiting::Never)
            };
            let protocol = [Protocol::Resp2, Protocol::Resp3][random.usize(..2)];
            replicas
                .apply(client, &Batch { waiting, protocol, calls: vec![call], ..Batch::default() });
        }
        if round % 5000 == 0 {
            replicas.request(0, Waiting::Absent(vec![owner_of(1)]), "");
            replicas.now_ms += 4_000_000;
            replicas.woken();
        }
    }
}
