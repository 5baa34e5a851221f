//! kvctl on the Redis port: URLs, users, databases, and the commands of a connection.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Cluster, KVCTL, eventually};

/// A running kvctl, which the end of the test stops.
struct Kvctl {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

fn command(target: &[String], line: &str) -> Command {
    let mut command = Command::new(KVCTL);
    command.args(target).args(["--timeout", "60"]).args(line.split(' '));
    command.env_remove("KVCTL_PASSWORD").env_remove("REDISCLI_AUTH");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns the exit code, the output and the messages.
fn finish(command: &mut Command, input: &[u8]) -> (i32, Vec<u8>, String) {
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), output.stdout, String::from_utf8(output.stderr).unwrap())
}

#[track_caller]
fn done(target: &[String], line: &str, input: &str) -> String {
    let (code, output, messages) = finish(&mut command(target, line), input.as_bytes());
    let output = String::from_utf8(output).unwrap();
    assert_eq!(code, 0, "{line}: {output}{messages}");
    output
}

impl Kvctl {
    fn start(target: &[String], line: &str) -> Self {
        let mut child = command(target, line).stderr(Stdio::null()).spawn().unwrap();
        Self { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }

    fn call(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.line()
    }

    fn interrupt(&self) {
        kill(Pid::from_raw(self.child.id() as i32), Signal::SIGINT).unwrap();
    }
}

impl Drop for Kvctl {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

fn file(cluster: &Cluster) -> [String; 2] {
    ["-f".into(), cluster.config_file().display().to_string()]
}

fn url(text: String) -> [String; 2] {
    ["--url".into(), text]
}

#[test]
fn url_names_the_server_the_user_and_the_database() {
    let cluster = Cluster::start_with_all_features();
    let address = cluster.redis_address(2);
    done(&file(&cluster), "exec ACL SETUSER ann on >se/cr@t ~ann:* +@all", "");
    cluster.wait_until_replicas_agree();
    let ann = &url(format!("redis://ann:se%2Fcr%40t@{address}/3"));
    let anyone = &url(format!("redis://{address}/3"));
    done(ann, "set ann:1 one --ttl 100", "");
    assert_eq!(done(ann, "get ann:1", ""), "one\n");
    for line in ["list ann:", "list ann: --from ann:1 --to ann:2", "list ann: --to b"] {
        assert_eq!(done(ann, line, ""), "ann:1\n", "{line}");
    }
    assert_eq!(done(anyone, "list --values", ""), "ann:1\tone\n");
    assert!(done(anyone, "watch --from 0 --count 1", "").contains("\tset\tann:1\tone\t"));
    assert_eq!(done(&file(&cluster), "list", ""), "");
    assert_eq!(done(&file(&cluster), "get ann:1 --db 3", ""), "one\n");

    let dump = cluster.config_file().with_file_name("dump.rdb");
    let export = format!("--json export {}", dump.display());
    assert!(done(anyone, &export, "").contains("\"keys\":1"));
    assert!(std::fs::read(&dump).unwrap().starts_with(b"REDIS0010"));
    assert_eq!(finish(&mut command(ann, &export), b"").0, 2, "ann may not read all keys");

    for target in [file(&cluster), url(format!("redis://{address}"))] {
        let mut other_key = command(&target, "--user ann set other 1");
        let (code, _, messages) = finish(other_key.env("KVCTL_PASSWORD", "se/cr@t"), b"");
        assert!(code == 2 && messages.contains("NOPERM"), "{messages}");
    }
    let (code, _, messages) = finish(&mut command(ann, "status"), b"");
    assert!(code == 2 && messages.contains("needs the cluster's configuration file"), "{messages}");

    for line in [
        format!("--url redis://ann:hunter2@{address} get a"),
        format!("--url redis://ann:hunter2/x@{address} get a"),
        format!("--url redis://:hunter2@{address}/x get a"),
        format!("--url redis://{address}?pw=hunter2 get a"),
        format!("-f redis://:hunter2@{address} get a"),
        format!("redis://:hunter2@{address} get a"),
    ] {
        let (code, _, messages) = finish(&mut command(&[], &line), b"");
        assert!(code == 2 && !messages.contains("hunter2"), "{line}: {messages}");
    }
}

#[test]
fn set_has_conditions_expiries_and_reads_standard_input() {
    let cluster = Cluster::start(&[]);
    for target in [&file(&cluster), &url(format!("redis://{}/1", cluster.redis_address(1)))] {
        let code = |line, input| finish(&mut command(target, line), input).0;
        let value = Vec::from_iter((0..=255).chain(*b"\r\n"));
        assert_eq!(code("set key", &value), 0);
        assert_eq!(code("set key", b""), 2, "a failed pipe must not empty the key");
        assert_eq!(finish(&mut command(target, "get key --raw"), b"").1, value);
        assert_eq!(code("set key -x", b""), 0);
        assert_eq!(done(target, "exec -x APPEND key", "a\0\n"), "(integer) 3\n");
        assert_eq!(code("set key 1 --nx", b""), 1);
        assert_eq!(code("set none 1 --if-present", b""), 1);
        assert_eq!(code("set key -1 --xx --expire-at 8000000000", b""), 0);
        assert_eq!(code("set key 2 --if-value=-1 --keep-ttl", b""), 0);
        assert_eq!(done(target, "exec EXPIRETIME key", ""), "(integer) 8000000000\n");
    }
}

#[test]
fn exec_waits_and_subscribes_until_interrupted() {
    let cluster = Cluster::start_with_all_features();
    let (target, mut redis) = (&file(&cluster), cluster.redis(1));
    assert!(done(target, "exec INFO server", "").starts_with("# Server\n"));

    let mut popper = Kvctl::start(target, "--json exec BLPOP queue 0");
    let is_blocked = || redis.run("INFO clients").contains("blocked_clients:1").then_some(());
    eventually("the pop waits", is_blocked);
    redis.run("RPUSH queue job");
    assert_eq!(popper.line(), r#"["queue","job"]"#);

    let mut subscriber = Kvctl::start(target, "--json exec SUBSCRIBE news");
    assert_eq!(subscriber.line(), r#"["subscribe","news",1]"#);
    redis.run("PUBLISH news hello");
    assert_eq!(subscriber.line(), r#"["message","news","hello"]"#);
    subscriber.interrupt();
    assert!(subscriber.child.wait().unwrap().success());
}

#[test]
fn shell_keeps_its_database_but_no_transaction_on_a_new_connection() {
    let mut cluster = Cluster::start_with_all_features();
    let script = "SELECT 2\nMULTI\nINCR n\nINCR n\nEXEC\nCLIENT REPLY SKIP\nINCR n\nGET n\n";
    assert_eq!(
        done(&file(&cluster), "--json shell", script),
        "\"OK\"\n\"OK\"\n\"QUEUED\"\n\"QUEUED\"\n[1,2]\n\"3\"\n"
    );

    assert_eq!(finish(&mut command(&file(&cluster), "shell"), b"MULTI\nINCR n\n").0, 2);

    let [mut shell, mut in_transaction] = [(); 2].map(|()| Kvctl::start(&file(&cluster), "shell"));
    assert_eq!(shell.call("SELECT 2"), "OK");
    assert_eq!(shell.call("MONITOR"), "OK");
    shell.interrupt();
    assert_eq!(shell.call("GET n"), "\"3\"");
    assert_eq!(in_transaction.call("MULTI"), "OK");

    cluster.kill_node(1);
    cluster.wait_for_other_leader(1);
    assert_eq!(shell.call("GET n"), "\"3\"");
    writeln!(in_transaction.child.stdin.take().unwrap(), "SET alone 1").unwrap();
    assert_eq!(in_transaction.child.wait().unwrap().code(), Some(2));
    assert_eq!(cluster.redis(2).run("EXISTS alone"), "0");
}
