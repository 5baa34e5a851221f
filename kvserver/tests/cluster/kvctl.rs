//! The output and exit codes of kvctl, on which scripts rely.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::harness::{Cluster, KVCTL, Reply, eventually, http_get};

#[test]
fn conditions_lists_and_watching_from_the_command_line() {
    let cluster = Cluster::start(&[]);
    let run = |arguments: &[&str]| {
        let output = cluster.kvctl(arguments);
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let says = |arguments: &[&str], code: i32, expected: &str| {
        assert_eq!(run(arguments), (code, expected.to_owned()), "{arguments:?}");
    };
    says(&["put", "a", "1", "--if-absent"], 0, "");
    says(&["put", "a", "2", "--if-absent"], 1, "");
    says(&["get", "a", "--with-version"], 0, "1 1\n");
    says(&["put", "a", "2", "--if-version", "1"], 0, "");
    says(
        &["put", "a", "3", "--if-version", "1", "--json"],
        1,
        "{\"done\":false,\"reason\":\"'a' has another version now: (integer) 2\"}\n",
    );
    says(&["put", "a", "3", "--if-value", "1"], 1, "");
    says(&["put", "a", "3", "--if-value", "2"], 0, "");
    says(&["get", "none"], 1, "");
    says(&["del", "a", "--if-value", "2"], 1, "");
    says(&["del", "a", "--if-version", "3", "--json"], 0, "{\"done\":true}\n");
    for key in ["user:1", "user:2", "users", "z"] {
        says(&["put", key, "v"], 0, "");
    }
    says(&["list", "user:"], 0, "user:1\nuser:2\n");
    says(&["list", "--from", "user:2", "--to", "z", "--values"], 0, "user:2\tv\nusers\tv\n");
    says(&["list", "--limit", "1", "--json"], 0, "{\"key\":\"user:1\"}\n");
    says(&["exec", "--json", "MGET", "z", "none"], 0, "[\"v\",null]\n");
    says(&["exec", "GET"], 2, "(error) ERR wrong number of arguments for 'get' command\n");
    says(
        &["watch", "--from", "4", "--prefix", "user", "--count", "3"],
        0,
        "5\tset\tuser:1\tv\t-\n6\tset\tuser:2\tv\t-\n7\tset\tusers\tv\t-\n",
    );

    let mut shell = Command::new(env!("CARGO_BIN_EXE_kvctl"));
    shell.arg("-f").arg(cluster.config_file()).arg("shell");
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    shell
        .stdin
        .take()
        .unwrap()
        .write_all(b"set 'a b' \"x\\ny\"\nget 'a b'\n\nnosuch\nset never 1\n")
        .unwrap();
    let output = shell.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2), "the first error ends a script");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("OK\n\"x\\ny\"\n(error)"));
    assert_eq!(cluster.redis(1).call(&["EXISTS", "never"]), Reply::Integer(0));
}

#[test]
fn pasted_lines_are_commands_up_to_the_first_error() {
    let cluster = Cluster::start(&[]);
    cluster.kvctl_ok(&["put", "kept", "1"]);
    // `script` gives the shell a terminal.
    let line = format!("{KVCTL} -f {} --timeout 50 shell", cluster.config_file().display());
    let mut command = Command::new("script");
    command.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let Ok(mut shell) =
        command.env("TERM", "xterm").env("XDG_STATE_HOME", cluster.data_dir()).spawn()
    else {
        squall_test_support::skip!("script is not installed");
        return;
    };
    let (mut input, mut screen) =
        (shell.stdin.take().unwrap(), BufReader::new(shell.stdout.take().unwrap()));
    for paste in [
        "del none\rexists kept\r\rset poem 'a\rb'",
        "del kept\rset open 'a",
        "incr poem\rdel kept",
        "incr count\rexit\rdel kept",
    ] {
        // With this sequence the shell requests marks around a paste, before each prompt.
        let mut shown = Vec::new();
        while !shown.ends_with(b"\x1b[?2004h") {
            assert!(screen.read_until(b'h', &mut shown).unwrap() > 0, "the shell has ended");
        }
        write!(input, "\x1b[200~{paste}\x1b[201~\r").unwrap();
    }
    assert!(shell.wait().unwrap().success());
    let keys = cluster.kvctl_ok(&["list", "--values"]);
    assert_eq!(keys, "count\t1\nkept\t1\npoem\t\"a\\nb\"\n");
}

#[test]
fn key_commands_name_the_type_of_a_collection() {
    let cluster = Cluster::start_with_all_features();
    cluster
        .redis(1)
        .run("HSET hash f v; RPUSH list v; SADD set v; XADD stream * f v; ZADD zset 1 v");
    for key in ["hash", "list", "set", "stream", "zset"] {
        let output = cluster.kvctl(&["get", key]);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(2) && text.contains(&format!("is a {key},")),
            "{text}"
        );
        let advice = text.split('`').nth(1).unwrap().replace('\'', "");
        let output = cluster.kvctl(&Vec::from_iter(advice.split(' ').skip(1)));
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"v\""), "{output:?}");
    }
    for line in [
        "append set v",
        "put set v --if-value v",
        "put set v --if-version 1",
        "del set --if-value v",
    ] {
        let output = cluster.kvctl(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.status.code(), Some(2), "{line}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("'set' is a set"), "{output:?}");
    }
    cluster.kvctl_ok(&["put", "sf", "(set)"]);
    let listed = cluster.kvctl_ok(&["list", "s", "--values"]);
    assert_eq!(listed, "set\t(set)\nsf\t\"(set)\"\nstream\t(stream)\n");
    let listed = cluster.kvctl_ok(&["list", "--values", "--json", "--limit", "1"]);
    assert_eq!(listed, "{\"key\":\"hash\",\"type\":\"hash\",\"value\":null}\n");
}

#[test]
fn replica_comparison_reports_equal_and_missing_nodes() {
    let mut cluster = Cluster::start(&[]);
    let mut redis = cluster.redis(1);
    for number in 0..100 {
        assert_eq!(redis.call(&["SET", &format!("key {number}"), "v"]), Reply::ok());
    }
    let check = |cluster: &Cluster, timeout: &str| {
        let output = cluster.kvctl(&["check", "--json", "--timeout", timeout]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        (output.status.code().unwrap(), report)
    };
    let (code, report) = check(&cluster, "30");
    assert_eq!(
        (code, &report["agree"], &report["complete"]),
        (0, &true.into(), &true.into()),
        "{report}"
    );
    let first = report["nodes"][0]["check"].clone();
    assert!(first["bytes"].as_u64().unwrap() > 100 * 8, "{first}");
    assert_eq!(redis.call(&["SET", "one more", "v"]), Reply::ok());
    let (_, later) = check(&cluster, "30");
    assert_ne!(later["nodes"][0]["check"]["checksum"], first["checksum"]);
    let follower = cluster.ids().into_iter().find(|id| Some(*id) != cluster.leader()).unwrap();
    cluster.kill_node(follower);
    let (code, report) = check(&cluster, "5");
    assert_eq!(
        (code, &report["agree"], &report["complete"]),
        (2, &true.into(), &false.into()),
        "{report}"
    );
}

#[test]
fn replica_comparison_takes_no_other_node_for_a_missing_one() {
    let mut cluster = Cluster::start(&[]);
    let leader = eventually("a leader", || cluster.leader());
    let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.kill_node(follower);
    let listener = TcpListener::bind(cluster.admin_address(follower)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let (other, mut relayed) = (cluster.admin_address(leader), 0);
    let output = thread::scope(|scope| {
        let check = scope.spawn(|| cluster.kvctl(&["check", "--json", "--timeout", "5"]));
        while !check.is_finished() {
            let Ok((mut stream, _)) = listener.accept() else {
                thread::sleep(Duration::from_millis(10));
                continue;
            };
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            let Ok((_, body)) = http_get(other, "/status") else { continue };
            let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            relayed += u32::from(stream.write_all(reply.as_bytes()).is_ok());
        }
        check.join().unwrap()
    });
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(relayed > 0);
    assert_eq!((output.status.code(), &report["complete"]), (Some(2), &false.into()), "{report}");
}

#[test]
fn load_is_made_and_measured() {
    let cluster = Cluster::start(&["password=secret"]);
    let output = cluster.kvctl(&[
        "bench",
        "--json",
        "--clients",
        "4",
        "--seconds",
        "1",
        "--warm-up",
        "0",
        "--mix",
        "get=1,put=1,append=1",
        "--zipfian",
        "-P",
        "2",
        "--keys",
        "10",
        "--keep-keys",
    ]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["errors"], 0);
    let counts = ["get", "put", "append"].map(|kind| report[kind]["requests"].as_u64().unwrap());
    assert_eq!(report["all"]["requests"], counts.iter().sum::<u64>());
    assert!(report["all"]["p50_us"].as_u64() <= report["all"]["max_us"].as_u64());
    assert!(counts.iter().all(|count| *count > 0));
    let keys = String::from_utf8(cluster.kvctl(&["list"]).stdout).unwrap();
    assert!((1..=10).contains(&keys.lines().count()), "{keys}");

    let paced = cluster.kvctl(&[
        "bench",
        "--json",
        "--clients",
        "2",
        "--rate",
        "50",
        "--seconds",
        "1",
        "--warm-up",
        "0",
    ]);
    let report: Value = serde_json::from_slice(&paced.stdout).unwrap();
    assert!(report["all"]["requests"].as_u64().unwrap() <= 60, "no more than was asked for");
}
