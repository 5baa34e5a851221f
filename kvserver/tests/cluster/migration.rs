//! Moves data between a cluster and a real redis-server, whose `DEBUG DIGEST` compares the results.

mod append_only;
mod moving_out;
mod refusals;
mod settings;
mod sources;
mod split;
mod sync;

use std::io::{BufRead, BufReader, Lines, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use squall_client::RespClient;
use squall_test_support::{has_program, skip};

use crate::harness::{Cluster, Redis, Reply, eventually, free_ports};

/// Every type in every encoding of Redis 7.0. The large values exceed `SMALL_LIMITS`.
const FILL: &str = "
local call = redis.call
local items = {'', 'a', '007', '-0', '5', '-100', '4000', '-30000', '8000000', '-2000000000',
  '9223372036854775807', '\\0\\255\\r\\n'}
for i, item in ipairs(items) do
  call('SET', 'string:' .. i, item) call('RPUSH', 'list', item) call('SADD', 'set', item)
  call('HSET', 'hash', item, item) call('ZADD', 'zset', i / 7, item)
end
call('SADD', 'int16', -1, 2) call('SADD', 'int32', 70000) call('SADD', 'int64', '-5000000000')
call('ZADD', 'zset', 'inf', 'top', '-inf', 'bottom') call('GEOADD', 'geo', 13.3, 38.1, 'Palermo')
call('PFADD', 'sparse', 'a') call('SETBIT', 'bits', 100000, 1)
local many = {}
for i = 1, 2500 do
  local item = string.rep('x', 30) .. i
  call('RPUSH', 'large:list', item) call('SADD', 'large:set', item) many[i] = item
  call('HSET', 'large:hash', item, i) call('ZADD', 'large:zset', i / 3, item)
  call('XADD', 'large:stream', i .. '-' .. 9 - i % 9, i % 5 == 0 and 'other' or 'name', item)
end
call('PFADD', 'dense', unpack(many))
for _, length in ipairs({63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379, 20000}) do
  call('RPUSH', 'list', string.rep('y', length))
  call('XADD', 'stream', length, 'name', string.rep('y', length))
end
call('XGROUP', 'CREATE', 'empty', 'group', '$', 'MKSTREAM')
for _, group in ipairs({'first', 'second'}) do
  call('XGROUP', 'CREATE', 'large:stream', group, 0)
  call('XREADGROUP', 'GROUP', group, 'bob', 'COUNT', 900, 'STREAMS', 'large:stream', '>')
  call('XCLAIM', 'large:stream', group, 'ada', 0, '3-6')
end
call('XDEL', 'large:stream', '2-7')
call('EXPIRE', 'large:hash', 9000) call('EXPIRE', 'string:2', 9000)
call('SELECT', 15) call('SET', 'last', 'database')";
const LIBRARY: &str = "#!lua name=answers\nredis.register_function('f', function() return 42 end)";
const SMALL_LIMITS: &[&str] = &["value_bytes_max=65536"];

fn fill(server: &mut Redis) {
    assert_eq!(server.call(&["EVAL", FILL, "0"]), Reply::Nil);
    assert_eq!(server.call(&["FUNCTION", "LOAD", LIBRARY]).text(), "answers");
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Skips the test unless Redis 7.0 is installed. Earlier versions lack functions. Later ones accept
/// what the tests expect a refusal of, and some crash on the stream of `FILL` (docs/migration.md).
fn has_redis() -> bool {
    if !has_program("redis-server") || !has_program("redis-cli") {
        return false;
    }
    let version = Command::new("redis-server").arg("--version").output().unwrap().stdout;
    let is_suitable = version.starts_with(b"Redis server v=7.0.");
    if !is_suitable {
        skip!("redis-server is not version 7.0");
    }
    is_suitable
}

struct RedisServer {
    _process: Process,
    dir: tempfile::TempDir,
    address: SocketAddr,
    client: Redis,
}

impl RedisServer {
    fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
        let options = format!(
            "--bind 127.0.0.1 --port {port} --logfile log --enable-debug-command yes \
             --sanitize-dump-payload yes --repl-diskless-sync-delay 0 --repl-backlog-size 64mb"
        );
        let child = Command::new("redis-server").args(options.split(' ')).current_dir(&dir).spawn();
        let process = Process(child.expect("the test has asked `has_redis`"));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let client = eventually("redis-server listens", || Redis::connect(address).ok());
        Self { _process: process, dir, address, client }
    }

    fn filled() -> Self {
        let mut server = Self::start();
        assert_eq!(server.client.run("DEBUG QUICKLIST-PACKED-THRESHOLD 19000"), "OK");
        fill(&mut server.client);
        server
    }

    fn exported_from(cluster: &Cluster) -> Self {
        let mut server = Self::start();
        cluster.kvctl_ok(&["export", &server.file()]);
        assert_eq!(server.client.run("DEBUG RELOAD NOSAVE"), "OK");
        server
    }

    fn file(&self) -> String {
        self.dir.path().join("dump.rdb").display().to_string()
    }

    /// The digest, and what it omits: times, groups and functions.
    fn content(&mut self) -> String {
        let stream = self.client.run("XINFO STREAM large:stream FULL COUNT 0");
        let rest = "DEBUG DIGEST;PEXPIRETIME large:hash;PEXPIRETIME string:2;FCALL f 0";
        self.client.run(rest) + stream.split_once("last-generated-id").unwrap().1
    }
}

/// A running `kvctl import --from` or `kvctl export --to`.
struct Migration {
    process: Process,
    events: Lines<BufReader<ChildStdout>>,
}

impl Migration {
    fn spawn(cluster: &Cluster, arguments: &str, password: Option<&str>) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kvctl"));
        command.arg("-f").arg(cluster.config_file()).arg("--json");
        command.args(arguments.split_whitespace());
        command.envs(password.map(|password| ("REDISCLI_AUTH", password)));
        let mut process =
            Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let events = BufReader::new(process.0.stdout.take().unwrap()).lines();
        Self { process, events }
    }

    fn import(cluster: &Cluster, source: &mut RedisServer, rules: &str, options: &[&str]) -> Self {
        let user = format!("ACL SETUSER mover on >secret +info +psync +replconf +client {rules}");
        assert_eq!(source.client.run(&user), "OK");
        let (address, options) = (source.address, options.join(" "));
        let arguments = format!("import --user mover --from {address} {options}");
        let mut import = Self::spawn(cluster, &arguments, Some("secret"));
        import.expect("imported");
        import.expect("following");
        import
    }

    fn next_event(&mut self) -> Value {
        self.events.next().expect("kvctl ended").unwrap().parse().unwrap()
    }

    fn expect(&mut self, name: &str) -> Value {
        let event = self.next_event();
        assert_eq!(event["event"], name);
        event
    }

    /// Skips the event of each reconnection.
    fn expect_after_following(&mut self, name: &str) {
        let mut events = std::iter::repeat_with(|| self.next_event());
        assert_eq!(events.find(|event| event["event"] != "following").unwrap()["event"], name);
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.0.id() as i32), signal).unwrap();
    }

    fn exit_code(mut self) -> Option<i32> {
        self.process.0.wait().unwrap().code()
    }
}

/// Checks that an import with `--flush` names the problem, and leaves the keys.
#[track_caller]
fn assert_refused(cluster: &Cluster, arguments: &[&str], problem: &str) {
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("SET own 1"), "OK");
    let output = cluster.kvctl(&[&["import", "--flush"], arguments].concat());
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && message.contains(problem), "{message}");
    assert_eq!(redis.run("GET own"), "1");
}

#[test]
fn file_with_every_encoding_moves_in_and_out_unchanged() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::start(SMALL_LIMITS), RedisServer::filled());
    cluster.wait_for_all_features();
    source.client.run("SAVE");
    let (file, mut redis) = (&source.file(), cluster.redis(1));
    let refusal = |arguments: &[&str]| {
        let output = cluster.kvctl(arguments);
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };
    redis.run("SELECT 3;SET own 1");
    assert!(refusal(&["import", file]).contains("--flush"));
    let (damaged, mut bytes) = (format!("{file}.damaged"), std::fs::read(file).unwrap());
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&damaged, bytes).unwrap();
    assert!(refusal(&["import", &damaged, "--flush"]).contains("checksum"));
    cluster.kvctl_ok(&["import", file, "--merge"]);
    assert_eq!(redis.run("GET own"), "1");

    cluster.kvctl_ok(&["import", file, "--flush"]);
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());
    cluster.kvctl_ok(&["check"]);
}

/// Writes 1,000 times a second until the source refuses, and counts the acknowledged rounds.
fn write_until_refused(address: SocketAddr, rounds: &AtomicU64) -> String {
    let (mut redis, started) = (Redis::connect(address).unwrap(), Instant::now());
    loop {
        let round = rounds.load(Relaxed);
        let replies = redis.run(&format!(
            "MULTI;INCR a;SELECT 2;RPUSH log {round};SET key:{round} v EX 9000;\
             XADD events MAXLEN ~ 10 LIMIT 500 * a b;SELECT 0;INCR b;EXEC"
        ));
        if !replies.ends_with(']') {
            return replies;
        }
        rounds.fetch_add(1, Relaxed);
        thread::sleep(Duration::from_millis(5 * round).saturating_sub(started.elapsed()));
    }
}

#[test]
fn live_import_loses_nothing_through_failover_and_reconnection() {
    if !has_redis() {
        return;
    }
    let (mut cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::filled());
    let (address, rounds) = (source.address, Arc::new(AtomicU64::new(0)));
    let counter = rounds.clone();
    let writer = thread::spawn(move || write_until_refused(address, &counter));
    let mut import = Migration::import(&cluster, &mut source, "+config", &[]);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader % 3 + 1);
    let mut wait_for_rounds = || {
        let goal = rounds.load(Relaxed) + 100;
        eventually("the cluster follows", || {
            let Reply::Array(pair) = redis.call(&["MGET", "a", "b"]) else { return None };
            assert_eq!(pair[0], pair[1], "a transaction is atomic");
            (pair[0] != Reply::Nil && pair[0].text().parse::<u64>().unwrap() > goal).then_some(())
        });
    };
    wait_for_rounds();
    cluster.kill_node(leader);
    wait_for_rounds();
    assert_eq!(source.client.run("CLIENT KILL TYPE replica"), "1");
    import.expect("following");
    wait_for_rounds();

    writeln!(import.process.0.stdin.as_ref().unwrap(), "switch").unwrap();
    let switched = import.expect("switched");
    println!("{switched}");
    assert_eq!(import.exit_code(), Some(0));
    assert!(writer.join().unwrap().contains("NOREPLICAS"));
    assert_eq!(source.client.run(switched["undo"][0].as_str().unwrap()), "OK");
    assert_eq!(redis.run("GET a"), rounds.load(Relaxed).to_string());
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());
}

#[test]
fn lagging_import_keeps_extended_keys_and_survives_interruption() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::start());
    let mut redis = cluster.redis(1);
    // Without the expiry cycle, the source sends no DEL for `gone`.
    source.client.run("CONFIG SET repl-diskless-sync no;DEBUG SET-ACTIVE-EXPIRE 0");
    let mut import = Migration::import(&cluster, &mut source, "+config", &[]);
    import.signal(Signal::SIGSTOP);
    source.client.run("MULTI;SET lease v PX 500;EXPIRE lease 9000 GT;SET gone v PX 500;EXEC");
    thread::sleep(Duration::from_millis(600));
    import.signal(Signal::SIGCONT);
    eventually("both keys arrive", || (redis.run("EXISTS lease gone") == "2").then_some(()));

    // The backlog overflows while the connection is down.
    import.signal(Signal::SIGSTOP);
    source.client.run("CLIENT KILL TYPE replica;CONFIG SET repl-backlog-size 16384");
    (0..20).for_each(|_| drop(source.client.call(&["SET", "filler", &"x".repeat(20_000)])));
    import.signal(Signal::SIGCONT);
    import.expect("imported");
    import.signal(Signal::SIGINT);
    assert_eq!(import.exit_code(), Some(2));
    let probe = "PEXPIRETIME lease;EXISTS gone;STRLEN filler;SET writable 1";
    assert_eq!(redis.run(probe), source.client.run(probe));

    drop(Migration::import(&cluster, &mut source, "", &["--flush"]));
    cluster.kvctl_ok(&["import", "--release-expiries"]);
    assert_eq!(redis.run(probe), source.client.run(probe));

    let mut import = Migration::import(&cluster, &mut source, "-config", &["--flush"]);
    import.signal(Signal::SIGUSR1);
    assert_eq!(import.expect("switched")["undo"][0], "CLIENT UNPAUSE");
    assert_eq!(import.exit_code(), Some(0));
}

#[test]
fn live_import_keeps_the_lag_of_groups_and_replaces_libraries() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::start());
    let (mut redis, load) = (cluster.redis(1), ["FUNCTION", "LOAD", LIBRARY]);
    redis.call(&load);
    let import = Migration::import(&cluster, &mut source, "+config", &[]);
    source.client.call(&load);
    source.client.run(&["XADD s 1-* a 1"; 9].join(";"));
    source.client.run(
        "XGROUP CREATE s g 0;XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >;\
         XREADGROUP GROUP g c COUNT 4 STREAMS s >;XCLAIM s g other 0 1-4",
    );
    import.signal(Signal::SIGUSR1);
    assert_eq!(import.exit_code(), Some(0));
    assert_eq!(redis.run("XINFO GROUPS s"), source.client.run("XINFO GROUPS s"));
    assert!(redis.run("XINFO GROUPS s").contains("lag 4"));
}

#[test]
fn migrate_moves_keys_both_ways_and_keeps_a_changed_one() {
    if !has_redis() {
        return;
    }
    let (cluster, mut other) = (Cluster::start_with_all_features(), RedisServer::filled());
    let (mut redis, here) = (cluster.redis(2), cluster.redis_address(2));
    let migrate = |to: SocketAddr, rest: &str| {
        format!("MIGRATE {} {} \"\" 0 30000 {rest}", to.ip(), to.port())
    };
    let (digest, keys) = (other.client.run("DEBUG DIGEST"), other.client.run("KEYS *"));
    let keys = format!("KEYS absent {}", keys.trim_matches(['[', ']']));
    assert_eq!(other.client.run(&(migrate(here, &keys) + ";DBSIZE")), "OK, 0");
    cluster.kvctl_ok(&["check"]);
    other.client.run("CONFIG SET requirepass KEYS");
    let back = |rest: &str| migrate(other.address, rest);
    assert!(redis.run(&back("AUTH wrong KEYS set")).contains("WRONGPASS"));
    assert_eq!(redis.run(&back("AUTH2 default KEYS COPY KEYS set")), "OK");
    assert!(redis.run(&back(&format!("AUTH KEYS {keys}"))).contains("BUSYKEY"));
    assert_eq!(redis.run("KEYS *"), "[set]");
    let last = back("AUTH KEYS REPLACE KEYS set KEYS");
    assert_eq!(
        redis.run(&format!("{last};{last};COMMAND GETKEYS {last}")),
        "OK, NOKEY, [set KEYS]"
    );
    assert_eq!(redis.run("COMMAND GETKEYS MIGRATE host 1 key 0 0 AUTH KEYS COPY"), "[key]");
    assert_eq!(other.client.run("DEBUG DIGEST"), digest);

    let (target, mut monitor) = (TcpListener::bind("127.0.0.1:0").unwrap(), cluster.redis(2));
    redis.run("SET key old");
    monitor.run("MONITOR");
    let request = migrate(target.local_addr().unwrap(), "AUTH secret KEYS key\r\n");
    redis.send(request.as_bytes()).unwrap();
    let (mut socket, _) = target.accept().unwrap();
    assert!(monitor.next().contains("\"AUTH\" \"(redacted)\""));
    cluster.redis(1).run("SET key new");
    socket.write_all(b"+OK\r\n+OK\r\n+OK\r\n").unwrap();
    assert!(redis.next().contains("changed during MIGRATE"));
    assert_eq!(redis.run("GET key"), "new");
}

#[test]
fn restore_keeps_field_expiries_and_refuses_bad_payloads() {
    let cluster = Cluster::start_with_all_features();
    let mut redis = cluster.redis(1);
    redis.run("HSET hash a 1 b 2;HPEXPIREAT hash 4000000000000 FIELDS 1 a");
    let Reply::Bulk(payload) = redis.call(&["DUMP", "hash"]) else { panic!("no payload") };
    let timeout = Duration::from_secs(30);
    let mut binary = RespClient::connect(cluster.redis_address(1), None, None, timeout).unwrap();
    let mut restore = |ttl: &[u8], payload: &[u8]| {
        format!("{:?}", binary.call(&[b"RESTORE", b"copy", ttl, payload, b"REPLACE", b"ABSTTL"]))
    };
    restore(b"0", &payload);
    assert!(restore(b"0", &payload[1..]).contains("checksum"));
    let mut set = squall_rdb::Encoder::new(squall_rdb::Kind::Set);
    assert!(restore(b"0", &set.take_payload()).contains("Bad data format"));
    (0..2).for_each(|_| set.push(squall_rdb::Element::Bytes(b"twice")));
    assert!(restore(b"0", &set.take_payload()).contains("Bad data format"));
    assert_eq!(redis.run("HPEXPIRETIME copy FIELDS 2 a b"), "[4000000000000 -1]");
    restore(b"1", &payload);
    assert_eq!(redis.run("DUMP copy"), "nil");
    assert!(redis.run("IMPORT SELECT 1").contains("kvctl import"));
}
