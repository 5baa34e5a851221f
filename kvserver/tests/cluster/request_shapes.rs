//! Requests that ask for ten times what a limit allows, at a node with less memory than that.
//!
//! The node must reply to each, and must survive the replay of its log. A command that can produce
//! more than it receives needs a row here.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;

use crate::harness::{Cluster, TIMEOUT, eventually};

/// Most limits are 512 MiB, and one more command can pass before a refusal.
const MEMORY_CAP: &str = "--data=3221225472";
const MIB: usize = 1 << 20;
/// This many copies of a value of 1 MiB are ten times such a limit.
const TIMES: usize = 5120;

const TOO_LARGE: &str = "the result would exceed 512 MiB";
const REPLIES: &str = "the replies to this request exceed 512 MiB";
const WRITES: &str = "have written too much";
/// No reply is an error.
const ANSWERED: &str = "";

/// A name, a pipeline, and a part of one of its errors.
type Shape = (&'static str, Vec<u8>, &'static str);

fn encode<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<u8> {
    let words =
        Vec::from_iter(words.into_iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    format!("*{}\r\n{}", words.len(), words.concat()).into()
}

/// Encodes a line. The word `LONG` stands for nearly 1 MiB.
fn command(line: &str) -> Vec<u8> {
    let long = if line.contains("LONG") { "a".repeat(MIB - 16) } else { String::new() };
    encode(line.split_whitespace().map(|word| if word == "LONG" { &long } else { word }))
}

fn repeated(head: &str, part: &str, times: usize) -> Vec<u8> {
    command(&format!("{head} {}", format!("{part} ").repeat(times)))
}

/// Encodes a line many times, with its number in the place of `#`.
fn pipeline(line: &str, times: usize) -> Vec<u8> {
    (1..=times).flat_map(|number| command(&line.replace('#', &number.to_string()))).collect()
}

fn transaction(commands: Vec<u8>) -> Vec<u8> {
    [command("MULTI"), commands, command("EXEC")].concat()
}

/// A write in a transaction makes its reads a part of the log.
fn logged(commands: Vec<u8>) -> Vec<u8> {
    transaction([command("INCR count"), commands].concat())
}

fn script(text: &str) -> Vec<u8> {
    encode(["EVAL", text, "0"])
}

fn data() -> Vec<u8> {
    let lines = "FLUSHALL;SET string LONG;RPUSH list LONG;SADD set LONG;ZADD sorted 1 LONG;\
        HSET hash field LONG;XADD stream 1 field LONG;XGROUP CREATE stream group 0;\
        XREADGROUP GROUP group consumer STREAMS stream >;XGROUP CREATE jobs group 0 MKSTREAM";
    lines.split(';').flat_map(command).collect()
}

fn repeating_commands() -> Vec<Shape> {
    let streams = |head: &str| repeated(&format!("{head} {}", "stream ".repeat(TIMES)), "0", TIMES);
    let jobs = pipeline("XADD jobs # a b", TIMES);
    let with_jobs = |lines: &[&str]| {
        [jobs.clone(), lines.iter().flat_map(|line| command(line)).collect()].concat()
    };
    vec![
        ("MGET", repeated("MGET", "string", TIMES), TOO_LARGE),
        ("HMGET", repeated("HMGET hash", "field", TIMES), TOO_LARGE),
        ("SRANDMEMBER", command("SRANDMEMBER set -5120"), TOO_LARGE),
        ("HRANDFIELD", command("HRANDFIELD hash -5120 WITHVALUES"), TOO_LARGE),
        ("ZRANDMEMBER", command("ZRANDMEMBER sorted -4611686018427387903"), TOO_LARGE),
        ("SORT", repeated("SORT list ALPHA STORE copy", "GET #", TIMES), TOO_LARGE),
        ("LCS", logged(command("LCS string string")), "Insufficient memory"),
        ("SETRANGE", command("SETRANGE new 5368709120 x"), "maximum allowed size"),
        ("SETBIT", command("SETBIT new 42949672960 1"), "out of range"),
        ("BITFIELD", repeated("BITFIELD LONG", "INCRBY u8 0 1", TIMES), TOO_LARGE),
        ("XREAD", streams("XREAD STREAMS"), TOO_LARGE),
        ("XREAD BLOCK", streams("XREAD BLOCK 1 STREAMS"), TOO_LARGE),
        ("XREADGROUP", streams("XREADGROUP GROUP group consumer STREAMS"), ANSWERED),
        ("XCLAIM", repeated("XCLAIM stream group consumer 0", "1", TIMES), TOO_LARGE),
        ("reading consumer", with_jobs(&["XREADGROUP GROUP group LONG STREAMS jobs >"]), TOO_LARGE),
        (
            "claiming consumer",
            with_jobs(&[
                "XREADGROUP GROUP group consumer STREAMS jobs >",
                "XAUTOCLAIM jobs group LONG 0 0 COUNT 9999 JUSTID",
            ]),
            TOO_LARGE,
        ),
    ]
}

fn many_commands() -> Vec<Shape> {
    let many = |line| pipeline(line, TIMES);
    let replacing = [command("SETRANGE string 0 x"), command("COPY string new REPLACE")].concat();
    let refilling = [command("SETRANGE new 16000000 x"), command("FLUSHALL")].concat();
    let publishing = script("redis.call('PUBLISH', 'channel', redis.call('GET', 'string'))");
    vec![
        ("reads", many("GETRANGE string 0 -1"), ANSWERED),
        (
            "reads after a write",
            [command("INCR count"), many("LRANGE list 0 -1")].concat(),
            ANSWERED,
        ),
        ("transaction of reads", transaction(many("HGET hash field")), REPLIES),
        ("reads in the log", logged(many("SMEMBERS set")), REPLIES),
        ("writes that reply", transaction(many("XCLAIM stream group consumer 0 1")), REPLIES),
        (
            "replies of the connection",
            [command("CLIENT SETNAME LONG"), transaction(many("CLIENT GETNAME"))].concat(),
            REPLIES,
        ),
        ("padded strings", transaction(many("SETRANGE new:# 1048576 x")), WRITES),
        ("copies", transaction(many("SUNIONSTORE new:# set")), WRITES),
        ("replaced values", transaction(replacing.repeat(TIMES)), WRITES),
        ("flushed values", transaction(refilling.repeat(TIMES / 16)), WRITES),
        ("messages", transaction(publishing.repeat(TIMES)), WRITES),
    ]
}

fn scripts() -> Vec<Shape> {
    let looping = |call| script(&format!("for i = 1, {TIMES} do redis.call({call}) end"));
    let kept =
        "local all = {} for i = 1, 10240 do all[i] = redis.call('GETRANGE', 'string', 0, -i) end";
    let shared = "local all, one = {}, redis.call('GET', 'string') \
        for i = 1, 10240 do all[i] = one end return all";
    let lower = command("CONFIG SET script-memory-max 64mb");
    vec![
        ("Lua string", script("return ('x'):rep(2^30):rep(10)"), "script-"),
        ("Lua heap", [lower, script(kept)].concat(), "script-memory-max"),
        ("Lua reply", script(shared), "script-memory-max"),
        ("Lua writes", looping("'SETRANGE', i, 2^20, 'x'"), "script-steps-max"),
        ("Lua sample", looping("'SRANDMEMBER', 'set', -2^40"), TOO_LARGE),
        ("Lua nesting", script("return cjson.decode(('['):rep(10000))"), "nested"),
    ]
}

fn long_requests() -> Vec<Shape> {
    let pattern = |element: &str| format!("*{0}b{0}*", element.repeat(10_000));
    let keys = ["a", "?", "[ab]"].map(|element| encode(["KEYS", &pattern(element)])).concat();
    vec![
        ("key", encode(["GET", &"a".repeat(10 * MIB)]), "key_bytes_max"),
        ("patterns", [encode(["SET", &"a".repeat(100_000), "1"]), keys].concat(), ANSWERED),
        ("rules", repeated("ACL SETUSER user", "+get", 10_240), "at most 1024 rules"),
    ]
}

/// Sends a pipeline, and returns its errors. Other replies are too large to keep.
fn errors(cluster: &Cluster, pipeline: &[u8]) -> io::Result<Vec<String>> {
    let stream = &TcpStream::connect(cluster.redis_address(1))?;
    stream.set_read_timeout(Some(4 * TIMEOUT))?;
    thread::scope(|scope| {
        scope.spawn(move || { stream }.write_all(&[pipeline, b"PING\r\n"].concat()));
        let (mut input, mut errors) = (BufReader::with_capacity(MIB, stream), Vec::new());
        loop {
            let mut line = String::new();
            input.read_line(&mut line)?;
            match line.trim_end().split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)? {
                ("+", "PONG") => return Ok(errors),
                ("-", error) => errors.push(error.to_owned()),
                ("$", length) => {
                    let bytes = length.parse().map_or(0, |length: u64| length + 2);
                    io::copy(&mut input.by_ref().take(bytes), &mut io::sink())?;
                }
                _ => {}
            }
        }
    })
}

fn start_capped(cluster: &mut Cluster) {
    cluster.start_node_under(1, &["prlimit", MEMORY_CAP]);
    cluster.wait_for_leader();
    eventually("the node serves", || {
        errors(cluster, &command("DEL new")).ok()?.is_empty().then_some(())
    });
}

fn try_shapes(shapes: Vec<Shape>) {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["leader_wait_timeout_ms=60000"]);
    start_capped(&mut cluster);
    for (name, pipeline, expected) in shapes {
        assert_eq!(errors(&cluster, &data()).unwrap(), [""; 0], "before {name}");
        let errors = errors(&cluster, &pipeline).unwrap_or_else(|error| panic!("{name}: {error}"));
        let is_expected = errors
            .first()
            .map_or(expected == ANSWERED, |first| expected != ANSWERED && first.contains(expected));
        assert!(is_expected, "{name}: {:?}", errors.first());
    }
    let state = cluster.redis(1).run("DBSIZE;REVISION");
    cluster.kill_node(1);
    start_capped(&mut cluster);
    assert_eq!(cluster.redis(1).run("DBSIZE;REVISION"), state);
}

#[test]
#[ignore = "long: `make test-long`"]
fn commands_that_repeat_data_are_bounded() {
    try_shapes(repeating_commands());
}

#[test]
#[ignore = "long: `make test-long`"]
fn pipelines_and_transactions_are_bounded() {
    try_shapes(many_commands());
}

#[test]
#[ignore = "long: `make test-long`"]
fn scripts_and_long_arguments_are_bounded() {
    try_shapes(scripts().into_iter().chain(long_requests()).collect());
}

#[test]
#[ignore = "long: `make test-long`"]
fn copies_for_blocked_readers_are_bounded() {
    const READERS: usize = 320;
    let mut cluster = Cluster::prepare_to_grow(1, 1, &["leader_wait_timeout_ms=60000"]);
    start_capped(&mut cluster);
    let (mut writer, mut readers) = (cluster.redis(1), Vec::new());
    for count in 1..=READERS {
        readers.push(cluster.redis(1));
        readers[count - 1].send(&command("XREAD BLOCK 0 STREAMS stream 0")).unwrap();
    }
    let blocked = format!("blocked_clients:{READERS}\r");
    eventually("all wait", || writer.run("INFO clients").contains(&blocked).then_some(()));
    // Their requests precede this one in the log.
    assert_eq!(writer.run("INCR count"), "1");
    assert_eq!(writer.call(&["XADD", "stream", "1", "field", &"a".repeat(16 * MIB)]).text(), "1-0");
    assert!(readers.iter_mut().rev().any(|reader| reader.next().contains(REPLIES)));
    cluster.kill_node(1);
    start_capped(&mut cluster);
    assert_eq!(cluster.redis(1).run("XLEN stream"), "1");
}
