//! `kvctl import` of a `redis.conf` and an ACL file.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, Redis, eventually};

/// Every password in these files ends with this.
const SECRET: &str = "S3CRET";

struct Fixture {
    cluster: Cluster,
    dir: TempDir,
}

impl Fixture {
    fn start(settings: &[&str]) -> Self {
        let cluster = Cluster::single_node(settings);
        Self { cluster, dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Returns the exit code and all output, which never has a password.
    fn import(&self, name: &str, options: &[&str]) -> (i32, String) {
        let path = self.dir.path().join(name).display().to_string();
        let output = self.cluster.kvctl(&[&["import", &path], options].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.contains(SECRET), "{text}");
        (output.status.code().unwrap(), text)
    }

    fn log_in(&self, login: &[&str]) -> Redis {
        let mut redis = self.cluster.redis(1);
        eventually("it logs in", || {
            (redis.call(&[&["AUTH"], login].concat()).text() == "OK").then_some(())
        });
        redis
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in:\n{text}");
    }
}

#[test]
fn settings_apply_or_are_listed() {
    let fixture = Fixture::start(&[]);
    fixture.cluster.kvctl_ok(&["put", "key", "stays"]);
    fixture.write(
        "redis.conf",
        "\u{feff}# It's a comment\r\nMaxMemory 1GB\r\n\tmaxmemory-policy 'volatile-ttl'\r\n\
         include conf.d/*.conf\r\ninclude /elsewhere/tls.conf\r\nsave 900 1\r\nsave 60 9\r\n\
         requirepass \"a \\x41 S3CRET\"\r\nmasterauth S3CRET\r\nrename-command FLUSHALL \"\"\r\n\
         rename-command KEYS S3CRET\r\nbind 127.0.0.1 -::1\r\nreplicaof primary 6379\r\n\
         slowlog-log-slower-than -1\r\nproto-max-bulk-len 1mb # less\r\nmaxmemroy 5\r\n",
    );
    fixture.write("conf.d/1.conf", "maxmemory 3gb\nmaxclients 77\nacllog-max-len x\n");
    fixture.write("conf.d/2.conf", "maxmemory 2gb\nnotify-keyspace-events Ex");
    fixture.write("tls.conf", "dir /data\rtls-port 6380\rtls-cert-file \"my node.pem\"\r");

    let (code, text) = fixture.import("redis.conf", &["--dry-run", "--json"]);
    let lines = Vec::from_iter(text.lines().map(|l| serde_json::from_str::<Value>(l).unwrap()));
    assert!(code == 0 && lines.last().unwrap()["dry_run"] == true, "{text}");
    assert!(lines.iter().any(|line| line["key"] == "save" && line["outcome"] == "needless"));
    let get = "CONFIG GET maxmemory; CONFIG GET maxclients; CONFIG GET maxmemory-policy";
    assert_eq!(
        fixture.cluster.redis(1).run(get),
        "[maxmemory 0], [maxclients 10000], [maxmemory-policy noeviction]"
    );

    let (code, text) = fixture.import("redis.conf", &[]);
    assert_eq!(code, 0, "{text}");
    assert_has(
        &text,
        &[
            "connections_max=77\n",
            "value_bytes_max=1048576\n",
            "tls_certificate=\"/data/my node.pem\"\n",
            "node0redisport=6380",
            "redis.conf:13): list all nodes",
            "redis.conf:14): slowlog_threshold_us",
            "redis.conf:16): unknown",
            "1.conf:3): node 1 has not accepted it",
            "give a user +keys",
            "    masterauth\n",
        ],
    );
    assert!(!text.contains("listen="), "{text}");
    let mut redis = fixture.log_in(&["a A S3CRET"]);
    assert_eq!(
        redis.run(get),
        "[maxmemory 2147483648], [maxclients 77], [maxmemory-policy volatile-ttl]"
    );
    assert!(redis.run("FLUSHALL").starts_with("NOPERM"));
    assert_eq!(redis.run("GET key"), "stays");
    assert!(fixture.cluster.redis(1).run("GET key").starts_with("NOAUTH"));
}

#[test]
fn users_move_and_the_cluster_keeps_its_password() {
    let fixture = Fixture::start(&["password=own"]);
    fixture.write("redis.conf", "aclfile /etc/redis/users\nrename-command DEL ''\n");
    let users = "user default on nopass sanitize-payload ~* &* +@all\n\n\
                 USER shop on >it's\"S3CRET >old <old ~shop:* +@all +ts.get +json.get \
                 (+@all ~log:*)\n";
    let utf16 =
        format!("\u{feff}{users}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    fixture.write("users", utf16);
    let (code, text) = fixture.import("redis.conf", &[]);
    assert_eq!(code, 0, "{text}");
    assert_has(&text, &["user shop (", "nopass is omitted", "+ts.get is omitted"]);
    assert!(!text.contains("+json.get is omitted"), "{text}");
    let mut shop = fixture.log_in(&["shop", "it's\"S3CRET"]);
    assert_eq!(shop.run("SET shop:1 a; SET log:1 b"), "OK, OK");
    for command in ["GET other", "DEL shop:1", "DEL log:1"] {
        assert!(shop.run(command).starts_with("NOPERM"), "{command}");
    }
    assert!(shop.run("AUTH shop old").starts_with("WRONGPASS"));
    assert!(fixture.cluster.redis(1).run("GET shop:1").starts_with("NOAUTH"));

    // By itself, and again: a line replaces the whole user.
    assert_eq!(fixture.import("users", &[]).0, 0);
    assert_eq!(fixture.log_in(&["shop", "it's\"S3CRET"]).run("DEL log:1"), "1");
    fixture.write("more.conf", "requirepass S3CRET");
    assert_eq!(fixture.import("more.conf", &[]).0, 0);
    for password in [SECRET, "own"] {
        assert_eq!(fixture.log_in(&[password]).run("GET shop:1"), "a");
    }
}

#[test]
fn faulty_file_changes_nothing_and_shows_no_password() {
    let fixture = Fixture::start(&[]);
    for (line, problem) in [
        ("user b on S3CRET", "bad.conf:3: rule 2: Syntax error"),
        ("user b on #S3CRET", "bad.conf:3: rule 2: The password hash"),
        ("user b (+get >S3CRET", "not closed"),
        ("user a off", "an earlier line has this user"),
        ("requirepass \"S3CRET", "bad.conf:3: unbalanced quotes"),
        ("requirepass my S3CRET", "takes one value"),
        ("requirepass=S3CRET", "expected a key and a value"),
        ("include bad.conf", "includes itself"),
        ("include absent.conf", "absent.conf does not exist"),
        ("maxmemory 1kb", "raise it"),
        ("maxmemory much", "is not a number"),
    ] {
        fixture.write("bad.conf", format!("maxclients 5\nuser a on nopass\n{line}\n"));
        let (code, text) = fixture.import("bad.conf", &[]);
        assert_eq!(code, 1, "{line}: {text}");
        assert_has(&text, &["nothing was written", problem]);
    }
    let state = fixture.cluster.redis(1).run("ACL USERS; CONFIG GET maxclients");
    assert_eq!(state, "[default], [maxclients 10000]");
}

#[test]
fn dry_run_of_data_writes_no_key() {
    let fixture = Fixture::start(&[]);
    // The content decides, not the name.
    fixture.write("data.conf", "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n");
    for (options, keys) in [(&["--dry-run"][..], "0"), (&[], "1")] {
        assert_eq!(fixture.import("data.conf", options).0, 0);
        assert_eq!(fixture.cluster.redis(1).run("DBSIZE"), keys);
    }
}
