//! Random commands of every kind on two replicas.

use std::time::Instant;

use fastrand::Rng;

use super::scripts::random_script;
use super::*;
use crate::command::{Group, flag, table};

/// Arguments at the limits of numbers, ranges and ids.
pub(super) const EDGES: &str = "0 -1 -2 64 1000 0.5 1e308 -1e308 1e-320 inf -inf nan '' (1 [a - + \
    $ > * 1-1 5-* # i64 u63 i1 #3 ~ 85.05112878 180 -180 SAT FAIL 4294967295 9223372036854775807 \
    -9223372036854775808 -9223372036854775807 4611686018427387904 \
    18446744073709551615-18446744073709551615 hash*->1";

const PATHS: [&str; 8] = ["$", ".", "a", "$.b", "$[0]", "$.*", "$..a", "$..[?(@>0)]"];
const VALUES: [&str; 7] = ["1", "0.1", "true", "\"s\"", "[]", r#"{"a":[1,{}],"b":null}"#, "long"];

/// Runs its arguments as a command twice, and then until it is stopped.
const STOPPED_SCRIPT: &str =
    r#"EVAL "redis.pcall(unpack(ARGV)) redis.pcall(unpack(ARGV)) while true do end" 0"#;

/// Follows the syntax of a command loosely.
pub(super) fn random_command(random: &mut Rng, spec: &Spec, edges: &[Bytes]) -> Vec<Bytes> {
    let mut args = words(&spec.name.replace('|', " "));
    let mut syntax = spec.syntax.to_owned();
    for sign in ["[", "]", "<", ">", "|"] {
        syntax = syntax.replace(sign, &format!(" {sign} "));
    }
    // For each open bracket, how many alternatives are still to be skipped.
    let mut skips: Vec<i32> = Vec::new();
    for word in syntax.split_whitespace() {
        match word {
            "[" => skips.push(random.i32(0..4)),
            "<" => skips.push(random.i32(0..2)),
            "]" | ">" => _ = skips.pop(),
            "|" => *skips.last_mut().unwrap() -= 1,
            _ if skips.iter().any(|skip| *skip != 0) => {}
            "..." => {
                let repetitions = [0, 0, 0, 0, 2, 300][random.usize(..6)];
                for _ in 0..repetitions {
                    args.push(random.u16(..900).to_string().into());
                }
            }
            _ => args.push(random_argument(random, spec, word, edges)),
        }
    }
    args
}

/// Returns an argument for one word of a command's syntax.
fn random_argument(random: &mut Rng, spec: &Spec, word: &str, edges: &[Bytes]) -> Bytes {
    let is_keyword = !word.contains(char::is_lowercase);
    let is_key = ["key", "source", "dest", "src", "dst"].iter().any(|key| word.starts_with(key));
    match word {
        _ if is_keyword => word.to_owned().into(),
        _ if is_key => random_key(random, spec),
        "path" => random.choice(PATHS).unwrap().into(),
        "value" if spec.group == Group::Json => match random.choice(VALUES).unwrap() {
            "long" => format!("[\"{}\",[]]", "x".repeat(300)).into(),
            value => value.into(),
        },
        "error_rate" | "error" => "0.01".into(),
        "id" if random.bool() => ">".into(),
        "group" | "groupname" | "numkeys" if random.u8(..9) > 0 => "1".into(),
        "type" | "encoding" => {
            format!("{}{}", ["i", "u"][random.usize(..2)], random.u8(..66)).into()
        }
        _ if random.u8(..3) == 0 => random.choice(edges).unwrap().clone(),
        _ => random.u8(..4).to_string().into(),
    }
}

/// Keys are named after a group, so most commands find their own type.
fn random_key(random: &mut Rng, spec: &Spec) -> Bytes {
    let is_foreign = spec.group == Group::Generic || random.u8(..20) == 0;
    let group = if is_foreign { random.choice(table()).unwrap().group } else { spec.group };
    format!("{}{}", group.name(), random.u8(..2)).into()
}

/// Whether a command asks for so many random elements that it only makes a reply of 512 MiB.
fn is_huge(spec: &Spec, args: &[Bytes]) -> bool {
    spec.name.contains("rand") && args.iter().any(|count| count.len() > 9 && count[0] == b'-')
}

/// Returns the encoded store without its scripts.
fn records(machine: &KvStateMachine) -> Vec<u8> {
    let copy = KvStateMachine::read_snapshot(OPTIONS, &mut &snapshot(machine)[..]).unwrap();
    let mut store = copy.store;
    store.scripts = Default::default();
    let mut bytes = Vec::new();
    store.view().write(&mut bytes).unwrap();
    bytes
}

fn assert_stopped_script_leaves_nothing(replicas: &mut Replicas, call: &Call) {
    // This loads the script, and purges the keys that have expired.
    replicas.run(STOPPED_SCRIPT);
    let before = records(&replicas.machines[0]);
    let script = [words(STOPPED_SCRIPT), call.flatten()].concat();
    assert!(replicas.apply(0, &vec![script].into()).contains("script-steps-max"));
    assert!(records(&replicas.machines[0]) == before, "{call:?}");
}

/// `SQUALL_FUZZ_SECONDS` makes it run that long, from a fresh seed.
#[test]
#[ignore = "long: `make test-long`"]
fn fuzzed_commands_leave_equal_replicas_and_a_stopped_script_leaves_nothing() {
    let seconds: Option<u64> =
        std::env::var("SQUALL_FUZZ_SECONDS").ok().map(|seconds| seconds.parse().unwrap());
    let mut random = if seconds.is_some() { Rng::new() } else { Rng::with_seed(1) };
    println!("seed {}", random.get_seed());
    let started = Instant::now();
    let continues = |round: &u64| match seconds {
        Some(seconds) => started.elapsed().as_secs() < seconds,
        None => *round < 20_000,
    };
    let is_drawn = |spec: &&Spec| {
        spec.action.is_of_store() && !spec.has(flag::LUA | flag::ADMIN) && spec.word != "script"
    };
    let specs = Vec::from_iter(Spec::all().filter(is_drawn));
    let edges = words(EDGES);
    let mut replicas = Replicas::new();
    replicas.run("CONFIG SET notify-keyspace-events KEAn script-steps-max 200000");

    for round in (1..).take_while(continues) {
        let spec = *random.choice(&specs).unwrap();
        let args = random_command(&mut random, spec, &edges);
        if is_huge(spec, &args) {
            continue;
        }
        let Ok(call) = Call::find(args.clone()) else { continue };
        replicas.now_ms += random.u64(..3);
        if round > 5000 && spec.group != Group::Server && random.u8(..30) == 0 {
            // Below this level, such scripts can diverge.
            replicas.raise(features::LEVEL);
            let script = random_script(&mut random, args);
            replicas.apply(0, &script);
            replicas.read(0, &script);
        }
        if spec.has(flag::WRITE) && random.u8(..40) == 0 {
            assert_stopped_script_leaves_nothing(&mut replicas, &call);
        }
        // Commands such as `FLUSHALL` would keep the store empty.
        if spec.group != Group::Server || random.u8(..30) == 0 {
            let protocol = [Protocol::Resp2, Protocol::Resp3][random.usize(..2)];
            let mut batch = Batch { protocol, calls: vec![call], ..Batch::default() };
            let mut client = 0;
            if batch.calls[0].may_block() {
                batch.waiting = Waiting::Allowed { owner: owner_of(1), token: 1 };
                client = round;
            }
            replicas.apply(client, &batch);
        }
        if round % 5000 == 0 {
            // Suspends all waiters, and lets them time out.
            replicas.request(0, Waiting::Absent(vec![owner_of(1)]), "");
            replicas.now_ms += 4_000_000;
            replicas.woken();
        }
    }
}
