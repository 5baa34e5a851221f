//! Scripts on two replicas: random ones, those that run as reads, and what their commands cost.

use std::sync::atomic::{AtomicUsize, Ordering};

use fastrand::Rng;

use super::fuzz::{EDGES, random_command};
use super::*;
use crate::command::acl::Denial;
use crate::command::{Caller, Group, NeedsLog, ScriptObserver};

/// `N` stands for a small number. Most depend on the layout of tables or on the collector.
const STATEMENTS: [&str; 16] = [
    "for i = 1, N do keys[i] = {} t[keys[i]] = i end",
    "for i = 1, N do keys[i] = function() end rawset(t, keys[i], i) end",
    "keys[N] = coroutine.create(note) t[keys[1] or 1] = N",
    "for i = 1, N do t[keys[i] or i] = nil end",
    "for i = 1, N do t[i] = i end",
    "for i = 2, N do t[i] = nil end table.remove(t)",
    "for i = 1, N do t['k' .. i] = i % 3 == 0 or nil end",
    "for key, value in pairs(t) do note(key) note(value) end",
    "t = setmetatable({}, {__index = t, __newindex = t})",
    "note(#t) note(t[keys[N] or t])",
    "for i = 1, N do local _ = ('g'):rep(9000 + i) end note(weak[1]) weak[1] = {}",
    "note(N.37 ^ 1.N) note(N.1 % 0.N) note(math.random(N))",
    "note(pcall(cjson.encode, t)) note(pcall(cmsgpack.pack, t))",
    "note(cjson.encode(redis.pcall(unpack(ARGV))))",
    "redis.pcall('select', N)",
    "for i = 1, N * 20 do t[{}] = i end",
];

/// Returns an `EVAL` that may run `command`, and whose reply shows what it has observed.
pub(super) fn random_script(random: &mut Rng, command: Vec<Bytes>) -> Batch {
    let mut script = "local t, keys, weak, notes = {}, {}, setmetatable({}, {__mode = 'v'}), {}
        local function note(value) notes[#notes + 1] = tostring(value) end\n"
        .to_owned();
    for _ in 0..random.u8(1..20) {
        let statement = random.choice(STATEMENTS).unwrap();
        script += &statement.replace('N', &random.u8(1..30).to_string());
        script.push('\n');
    }
    script += "return notes";
    vec![[vec!["EVAL".into(), script.into(), "0".into()], command].concat()].into()
}

#[test]
fn random_scripts_leave_equal_replicas_also_if_one_runs_them_as_reads() {
    let mut random = Rng::with_seed(1);
    let edges = words(EDGES);
    let specs = Vec::from_iter(Spec::all().filter(|spec| {
        [Group::List, Group::Hash, Group::Generic].contains(&spec.group)
            && !spec.name.contains("rand")
    }));
    let mut replicas = Replicas::at_level(features::LEVEL);
    for round in 0..60 {
        // The smallest heap is collected often, and the others have a warm interpreter.
        let memory = ["1mb", "8mb", "1gb"][round % 3];
        let set = format!("CONFIG SET script-steps-max 300000 script-memory-max {memory}");
        assert_eq!(replicas.run(&set), "OK");
        let spec = *random.choice(&specs).unwrap();
        let command = random_command(&mut random, spec, &edges);
        let script = random_script(&mut random, command);
        assert!(!replicas.apply(0, &script).contains("Error compiling"), "{script:?}");
        replicas.read(0, &script);
    }
    replicas.restore_one();
}

#[test]
fn stopped_script_restores_the_expiry_and_the_bytes_of_a_long_string() {
    let mut replicas = Replicas::at_level(features::LEVEL);
    replicas.run("SETBIT bits 9000 1; EXPIRE bits 50; CONFIG SET script-steps-max 100000");
    let state = "GET bits; PEXPIRETIME bits";
    let before = replicas.run(state);
    let script = "EVAL \"redis.call('persist', 'bits') redis.call('setbit', 'bits', 1, 1) \
        redis.call('expire', 'bits', 9) redis.call('append', 'bits', 'a') while true do end\" 0";
    assert!(replicas.run(script).contains("script-steps-max"));
    assert_eq!(replicas.run(state), before);
}

#[test]
fn script_as_a_read_stops_at_its_first_write_and_reports_an_early_expiry() {
    let mut replicas = Replicas::at_level(features::LEVEL);
    let load = r#"SCRIPT LOAD "redis.call('select', 1) return redis.pcall(unpack(ARGV))""#;
    let sha = replicas.run(load);
    replicas.run(&format!("EVALSHA {sha} 0 SET brief 1 PX 10; EVALSHA {sha} 0 SET lasting 2"));
    let mut read = |later_ms, line: &str| replicas.read(later_ms, &vec![words(line)].into());
    let script = |command| format!("EVALSHA {sha} 0 {command}");
    for (later_ms, command, reply) in [(9, "GET brief", "1"), (10, "GET lasting", "2")] {
        let ran = read(later_ms, &script(command));
        assert_eq!(ran.outcome, BatchOutcome::complete(vec![reply.into()]));
        assert!(!ran.shows_unlogged_expiry);
    }
    for command in ["GET brief", "DBSIZE"] {
        assert!(read(10, &script(command)).shows_unlogged_expiry);
    }
    let needs_log = |reason| BatchOutcome::stopped(Vec::new(), Stop::NeedsLog(reason));
    for command in ["DEL lasting", "PUBLISH channel message", "FLUSHALL"] {
        assert_eq!(read(0, &script(command)).outcome, needs_log(NeedsLog::Writes));
    }
    assert_eq!(read(0, "SCRIPT LOAD return").outcome, needs_log(NeedsLog::Writes));
    assert_eq!(read(0, "EVAL_RO return 0").outcome, needs_log(NeedsLog::LoadsScript));
    replicas.restore_one();
}

#[derive(Default)]
struct CallCounter(AtomicUsize);

impl ScriptObserver for CallCounter {
    fn ran(&self, _: &Store, call: &Call, reply: &Frame) {
        assert!(!reply.is_error(), "{call:?}: {reply:?}");
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn denied(&self, _: &Caller, _: &Denial) {}

    fn exceeded_quota(&self, _: &Caller) {}

    fn refused(&self, _: Option<&Spec>, error: &Frame) {
        assert!(!error.is_error(), "{error:?}");
    }
}

/// How often a script can run a command in 300,000 steps, at feature levels 5 and 6. The
/// collections have 2,000 elements. These numbers decide how stored entries replay: to change one,
/// add a feature level.
const CALLS_WITHIN_THE_LIMIT: [(&str, [usize; 2]); 27] = [
    ("GET missing", [820, 892]),
    ("LREM list 1 x", [20, 708]),
    ("LREM list 1 missing", [20, 20]),
    ("LINSERT list BEFORE x y", [20, 228]),
    ("LPOS list x", [20, 792]),
    ("LPOS list missing", [20, 20]),
    ("SORT list ALPHA LIMIT 0 1", [20, 20]),
    ("SINTER set one", [20, 678]),
    ("SDIFF one set", [20, 775]),
    ("SDIFF set set", [10, 10]),
    ("SINTERCARD 2 set set LIMIT 1", [10, 606]),
    ("SSCAN set 0 MATCH missing COUNT 9999", [477, 20]),
    ("SCAN 0 MATCH missing COUNT 9999", [507, 493]),
    ("ZINTERSTORE out 2 places one", [20, 624]),
    ("ZDIFF 2 places places", [10, 10]),
    ("ZRANGESTORE out places 0 0", [20, 635]),
    ("GEOSEARCH places FROMLONLAT 1 1 BYRADIUS 1 km", [20, 486]),
    ("GEOSEARCH places FROMLONLAT 1 1 BYRADIUS 9999 km COUNT 1", [20, 20]),
    ("BITCOUNT bits 0 9", [20, 736]),
    ("BITCOUNT bits", [20, 20]),
    ("BITPOS bits 0", [20, 807]),
    ("BITPOS bits 1", [20, 20]),
    ("BITOP NOT out bits", [10, 18]),
    ("PFADD sketch 1", [49, 783]),
    ("PFCOUNT sketch", [49, 50]),
    ("DUMP set", [19, 19]),
    ("KEYS missing", [731, 788]),
];

#[test]
fn commands_of_scripts_cost_what_their_feature_level_says() {
    let fill = r#"EVAL "for i = 1, 2000 do
        redis.call('rpush', 'list', 'x') redis.call('sadd', 'set', i)
        redis.call('geoadd', 'places', i / 50, 1, i) end
        redis.call('pfadd', 'sketch', unpack(redis.call('smembers', 'set')))" 0"#;
    let mut machines = [features::USERS, features::SAFEGUARDS].map(|level| {
        let mut replicas = Replicas::at_level(level);
        replicas.run(&format!(
            "{}; SADD one 1; SETBIT bits 255999 1; PFDEBUG TODENSE sketch; \
             CONFIG SET script-steps-max 300000",
            fill.replace('\n', " ")
        ));
        let [machine, _] = replicas.machines;
        machine
    });
    let found = CALLS_WITHIN_THE_LIMIT.map(|(command, _)| {
        let script = format!(r#"EVAL "while true do redis.call(unpack(ARGV)) end" 0 {command}"#);
        let batch = Batch::from(vec![words(&script)]);
        let proposal = Proposal { value_bytes_max: 1 << 16, ..Proposal::tick(0) };
        let entry =
            Entry::decode(&proposal.map(|_| &batch).encode_batch(LeaderMemory::default())).unwrap();
        let calls = machines.each_mut().map(|machine| {
            let counter = CallCounter::default();
            machine.apply_entry(&entry, LogPosition { index: 1, term: 1 }, Some(&counter)).unwrap();
            counter.0.into_inner()
        });
        (command, calls)
    });
    assert_eq!(found, CALLS_WITHIN_THE_LIMIT);
}
