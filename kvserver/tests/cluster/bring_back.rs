//! `kvctl backup bring-back`: keys of a backup return to a cluster that keeps serving.

use std::fs;
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::harness::{Cluster, KVCTL, Redis, Reply, eventually};

/// Every type, small and beyond `SMALL_LIMITS`: 17 keys.
const FILL: &str = r"
local call = redis.call
for prefix, count in pairs({['small:'] = 5, ['large:'] = 1500}) do
  local stream = prefix .. 'stream'
  for i = 1, count do
    local item = string.rep('x', 100) .. i
    call('RPUSH', prefix .. 'list', item) call('SADD', prefix .. 'set', item)
    call('HSET', prefix .. 'hash', item, i) call('ZADD', prefix .. 'zset', i / 3, item)
    call('ARSET', prefix .. 'array', i * 1000, item) call('XADD', stream, i .. '-1', 'name', item)
    if i % 2 == 0 then call('HEXPIRE', prefix .. 'hash', 9000 + i, 'FIELDS', 1, item) end
  end
  call('SET', prefix .. 'string', string.rep('y', count * 40), 'EX', 9000)
  call('ARSEEK', prefix .. 'array', 7) call('EXPIRE', prefix .. 'set', 9000)
  call('XCFGSET', stream, 'IDMP-DURATION', 9000)
  call('XGROUP', 'CREATE', stream, 'group', 0)
  call('XREADGROUP', 'GROUP', 'group', 'bob', 'COUNT', count - 1, 'STREAMS', stream, '>')
  call('XCLAIM', stream, 'group', 'ada', 0, '3-1')
  call('XNACK', stream, 'group', 'FAIL', 'IDS', 1, '4-1') call('XDEL', stream, '2-1')
end
call('XADD', 'small:stream', 'IDMP', 'producer', 'message', '*', 'name', 'once')
call('XGROUP', 'CREATE', 'empty', 'group', '$', 'MKSTREAM')
call('SELECT', 15) call('SET', '\0\255\r\n', '\255') call('SET', '', '')";
/// Describes each key of each database.
const DESCRIBE: &str = "
local call, lines = redis.call, {}
for database = 0, 15 do
  call('SELECT', database)
  for _, key in ipairs(call('KEYS', '*')) do
    local name = database .. ':' .. key:gsub('[^%w:]', function(c) return '%' .. c:byte() end)
    local value = redis.sha1hex(call('DUMP', key))
    lines[#lines + 1] = name .. '=' .. value .. '@' .. string.format('%d', call('PEXPIRETIME', key))
  end
end
table.sort(lines)
return lines";
const SMALL_LIMITS: &[&str] = &["key_bytes_max=1024", "value_bytes_max=65536"];
const LONG_LIST_LEN: i64 = 4000;

fn single_node(settings: &[&str]) -> (Cluster, Redis) {
    let cluster = Cluster::single_node(settings);
    let redis = cluster.redis(1);
    (cluster, redis)
}

fn backup_file(cluster: &Cluster) -> String {
    cluster.data_dir().with_file_name("backup.snap").display().to_string()
}

fn save(cluster: &Cluster) {
    cluster.kvctl_ok(&["snapshot", "save", &backup_file(cluster)]);
}

fn command(cluster: &Cluster, options: &str) -> Command {
    let mut command = Command::new(KVCTL);
    command.arg("-f").arg(cluster.config_file()).args(["--timeout", "50"]);
    command.args(["backup", "bring-back", &backup_file(cluster)]).args(options.split_whitespace());
    command
}

/// Checks the exit code, and returns both outputs.
#[track_caller]
fn printed(output: Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

#[track_caller]
fn assert_prints(cluster: &Cluster, options: &str, code: i32, expected: &str) {
    let text = printed(command(cluster, options).output().unwrap(), code);
    assert!(text.contains(expected), "{text}");
}

#[track_caller]
fn bring_back(cluster: &Cluster, options: &str) -> Value {
    let text = printed(command(cluster, options).arg("--json").output().unwrap(), 0);
    text.lines().last().unwrap().parse().unwrap()
}

fn counts(added: u64, replaced: u64, kept: u64, expired: u64) -> Value {
    json!({ "added": added, "replaced": replaced, "kept": kept, "expired": expired })
}

fn load_library(redis: &mut Redis, name: &str, function: &str, result: u64) {
    let source = format!(
        "#!lua name={name}\nredis.register_function('{function}', function() return {result} end)"
    );
    assert_eq!(redis.call(&["FUNCTION", "LOAD", "REPLACE", &source]).text(), name);
}

/// The second part does not depend on `DUMP`, which kvctl uses.
fn content(redis: &mut Redis) -> (String, String) {
    let Reply::Array(lines) = redis.call(&["EVAL", DESCRIBE, "0"]) else { panic!("no list") };
    (Vec::from_iter(lines.iter().map(Reply::text)).join("\n"), redis.run("DEBUG DIGEST"))
}

#[test]
fn flushall_is_undone_exactly_and_newer_writes_stay() {
    let (cluster, mut redis) = single_node(SMALL_LIMITS);
    assert_eq!(redis.call(&["EVAL", FILL, "0"]), Reply::Nil);
    load_library(&mut redis, "answers", "f", 42);
    let before = content(&mut redis);
    save(&cluster);

    assert_eq!(redis.run("FLUSHALL;FUNCTION FLUSH"), "OK, OK");
    let result = bring_back(&cluster, "");
    assert_eq!(
        (&result["keys"], &result["libraries"]),
        (&counts(17, 0, 0, 0), &counts(1, 0, 0, 0))
    );
    assert_eq!(content(&mut redis), before);
    assert_eq!(redis.run("FCALL f 0"), "42");

    redis.run("SET small:list new;SET large:hash new;SET other new;DEL large:set");
    load_library(&mut redis, "answers", "f", 43);
    assert_prints(&cluster, "", 0, "keys: 1 added, 0 replaced, 16 kept, 0 expired");
    assert_prints(&cluster, "--match small:list", 0, "exist now, such as \"small:list\"");
    assert_eq!(redis.run("MGET small:list large:hash;FCALL f 0"), "[new new], 43");

    let result = bring_back(&cluster, "--replace");
    assert_eq!(
        (&result["keys"], &result["libraries"]),
        (&counts(0, 17, 0, 0), &counts(0, 1, 0, 0))
    );
    assert_eq!(redis.run("GETDEL other;FCALL f 0"), "new, 42");
    assert_eq!(content(&mut redis), before);

    // A newer library has taken the function's name.
    redis.run("FUNCTION FLUSH");
    load_library(&mut redis, "renamed", "f", 44);
    assert_eq!(bring_back(&cluster, "")["libraries"], counts(0, 0, 1, 0));
    assert_eq!(redis.run("FCALL f 0"), "44");
}

#[test]
fn only_selected_keys_come_back() {
    let (cluster, mut redis) = single_node(&[]);
    save(&cluster);
    assert_prints(&cluster, "", 1, "the backup has no keys");
    redis.run("MSET a:1 0 a:2 0 b:1 0 c:1 0;SELECT 2;MSET a:1 2 c:1 2;SELECT 0");
    load_library(&mut redis, "answers", "f", 42);
    save(&cluster);
    redis.run("FLUSHALL;FUNCTION FLUSH;SET a:2 new");

    let revision = redis.run("REVISION");
    let result = bring_back(&cluster, "--dry-run");
    assert_eq!((&result["keys"], &result["libraries"]), (&counts(5, 0, 1, 0), &counts(1, 0, 0, 0)));
    assert_prints(&cluster, "--dry-run --list --replace", 0, "replaced db 0  a:2\n");
    assert_prints(&cluster, "--match d:*", 1, "it has 4 in database 0, 2 in database 2");
    assert_prints(&cluster, "--db 1", 1, "no key of the backup matches");
    assert_prints(&cluster, "--into-db 1", 2, "--into-db needs --db");
    assert_prints(&cluster, "--db 0 --into-db 16", 2, "there is no database 16");
    assert_eq!(redis.run("REVISION"), revision);

    assert_eq!(bring_back(&cluster, "--db 2 --into-db 9")["keys"], counts(2, 0, 0, 0));
    assert_eq!(redis.run("SELECT 2;DBSIZE;SELECT 9;MGET a:1 c:1"), "OK, 0, OK, [2 2]");
    assert_eq!(bring_back(&cluster, "--match a:* --match b:?")["keys"], counts(3, 0, 1, 0));
    assert_eq!(redis.run("SELECT 2;MGET a:1 c:1"), "OK, [2 nil]");
    assert_eq!(redis.run("SELECT 0;MGET a:1 a:2 b:1 c:1;FUNCTION LIST"), "OK, [0 new 0 nil], []");

    let mut bytes = fs::read(backup_file(&cluster)).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(backup_file(&cluster), bytes).unwrap();
    assert_prints(&cluster, "", 1, "is damaged");
}

#[test]
fn keys_that_have_expired_since_are_counted_and_replace_nothing() {
    let (cluster, mut redis) = single_node(&[]);
    let mut lifetime_ms = 250;
    eventually("a backup has the keys before they expire", || {
        lifetime_ms *= 2;
        redis.run(&format!(
            "HSET all f 1;HSET some f 1 g 2;HPEXPIRE all {lifetime_ms} FIELDS 1 f;\
             HPEXPIRE some {lifetime_ms} FIELDS 1 f;SET lock old PX {lifetime_ms}"
        ));
        save(&cluster);
        (redis.run("EXISTS all") == "1").then_some(())
    });
    eventually("the keys expire", || (redis.run("EXISTS lock") == "0").then_some(()));
    redis.run("FLUSHALL;SET lock new");
    assert_eq!(bring_back(&cluster, "--replace")["keys"], counts(1, 0, 0, 2));
    assert_eq!(redis.run("GET lock;EXISTS all;HKEYS some"), "new, 0, [g]");
}

#[test]
fn keys_beyond_the_memory_limit_evict_nothing() {
    let (cluster, mut redis) = single_node(&[]);
    redis.run("DEBUG POPULATE 3000 old 500");
    save(&cluster);
    redis.run("FLUSHALL;DEBUG POPULATE 1000 new 500");
    for policy in ["noeviction", "allkeys-lru"] {
        redis.run(&format!("CONFIG SET maxmemory 2mb maxmemory-policy {policy}"));
        assert_prints(&cluster, "", 1, "raise maxmemory");
        assert_eq!(redis.run("DBSIZE"), "1000");
    }
    // Keys that are kept or replaced need no more space.
    redis.run("CONFIG SET maxmemory 3mb");
    assert_eq!(bring_back(&cluster, "")["keys"], counts(3000, 0, 0, 0));
    assert_eq!(bring_back(&cluster, "")["keys"], counts(0, 0, 3000, 0));
    assert_eq!(bring_back(&cluster, "--replace")["keys"], counts(0, 3000, 0, 0));
    assert_eq!(redis.run("DBSIZE"), "4000");
}

#[test]
fn cluster_before_its_upgrade_takes_all_but_arrays() {
    let (cluster, mut redis) = single_node(&[]);
    redis.run("ARSET array 0 a;XADD stream IDMP producer message * name once");
    save(&cluster);
    let backup = fs::read(backup_file(&cluster)).unwrap();
    drop(cluster);

    let mut old = Cluster::prepare_to_grow(1, 1, &["feature_level_max=5"]);
    old.start_all();
    fs::write(backup_file(&old), backup).unwrap();
    assert_prints(&old, "", 2, "upgrade the cluster before you restore an array");
    assert_eq!(old.redis(1).run("KEYS *;XLEN stream"), "[stream], 1");
}

#[test]
fn key_that_cannot_be_written_holds_back_no_other() {
    let (cluster, mut redis) = single_node(SMALL_LIMITS);
    // With its encoding, the element exceeds `value_bytes_max`.
    redis.call(&["RPUSH", "list", &"x".repeat(65536)]);
    redis.run("MSET a 1 b 2;SELECT 2;SET c 3");
    load_library(&mut redis, "answers", "f", 42);
    save(&cluster);
    redis.run("FLUSHALL;FUNCTION FLUSH");
    assert_prints(&cluster, "", 2, "omitted key \"list\" of database 0");
    assert_eq!(redis.run("GET c;SELECT 0;DBSIZE;FCALL f 0"), "3, OK, 2, 42");
}

/// A kvctl that is suspended while a part of the key `queue` is in the cluster.
struct Halfway {
    kvctl: Option<Child>,
    temporary_key: String,
}

impl Halfway {
    /// Makes a backup with a long list.
    fn prepare(cluster: &Cluster, redis: &mut Redis) {
        let fill = "for i = 1, ARGV[1] do redis.call('RPUSH', 'queue', ('x'):rep(1000) .. i) end";
        assert_eq!(redis.call(&["EVAL", fill, "0", &LONG_LIST_LEN.to_string()]), Reply::Nil);
        save(cluster);
    }

    fn reach(cluster: &Cluster, redis: &mut Redis) -> Self {
        eventually("kvctl is suspended halfway", || {
            redis.run("FLUSHALL");
            let mut command = command(cluster, "");
            let kvctl = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
            let mut halfway = Self { kvctl: Some(kvctl), temporary_key: String::new() };
            while redis.run("DBSIZE") == "0" {
                let status = halfway.kvctl.as_mut().unwrap().try_wait().unwrap();
                assert!(status.is_none_or(|status| status.success()), "kvctl has failed");
            }
            // If it has ended already, this attempt is too late.
            let _ = halfway.signal(Signal::SIGSTOP);
            halfway.temporary_key = redis.run("RANDOMKEY");
            let len = redis.call(&["LLEN", &halfway.temporary_key]).integer();
            assert!(halfway.temporary_key != "queue" || len == LONG_LIST_LEN, "a part is visible");
            (1..LONG_LIST_LEN / 2).contains(&len).then_some(halfway)
        })
    }

    fn signal(&mut self, signal: Signal) -> Option<()> {
        let kvctl = self.kvctl.as_mut()?;
        let is_running = kvctl.try_wait().unwrap().is_none();
        is_running.then(|| kill(Pid::from_raw(kvctl.id() as i32), signal).unwrap())
    }

    #[track_caller]
    fn resume(mut self, code: i32, expected: &str) {
        self.signal(Signal::SIGCONT);
        let text = printed(self.kvctl.take().unwrap().wait_with_output().unwrap(), code);
        assert!(text.contains(expected), "{text}");
    }
}

impl Drop for Halfway {
    fn drop(&mut self) {
        if let Some(kvctl) = &mut self.kvctl {
            let _ = (kvctl.kill(), kvctl.wait());
        }
    }
}

#[test]
fn large_key_is_whole_or_absent_whatever_happens_halfway() {
    let (cluster, mut redis) = single_node(SMALL_LIMITS);
    Halfway::prepare(&cluster, &mut redis);
    let before = content(&mut redis);

    let mut halfway = Halfway::reach(&cluster, &mut redis);
    assert!(redis.call(&["TTL", &halfway.temporary_key]).integer() > 0, "it outlasts a SIGKILL");
    halfway.signal(Signal::SIGINT);
    halfway.resume(2, "interrupted");
    assert_eq!(redis.run("DBSIZE"), "0");

    let halfway = Halfway::reach(&cluster, &mut redis);
    redis.run("CONFIG SET maxmemory 3mb");
    halfway.resume(2, "maxmemory");
    assert_eq!(redis.run("DBSIZE;CONFIG SET maxmemory 0"), "0, OK");

    let halfway = Halfway::reach(&cluster, &mut redis);
    redis.run("SET queue newer");
    halfway.resume(0, "0 added, 0 replaced, 1 kept");
    assert_eq!(redis.run("GET queue;DBSIZE"), "newer, 1");

    let halfway = Halfway::reach(&cluster, &mut redis);
    redis.run("FLUSHALL");
    halfway.resume(0, "1 added");
    assert_eq!(content(&mut redis), before);
}

#[test]
fn bring_back_outlasts_a_failover_and_wakes_a_blocked_client() {
    let mut cluster = Cluster::start(SMALL_LIMITS);
    cluster.wait_for_all_features();
    let mut redis = cluster.redis(1);
    Halfway::prepare(&cluster, &mut redis);
    let before = content(&mut redis);

    let halfway = Halfway::reach(&cluster, &mut redis);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader % 3 + 1);
    // It puts the element back where it was.
    redis.send(b"BLMOVE queue queue LEFT LEFT 0\r\n").unwrap();
    cluster.kill_node(leader);
    halfway.resume(0, "1 added");
    assert_eq!(redis.next(), "x".repeat(1000) + "1");
    assert_eq!(content(&mut redis), before);
}
