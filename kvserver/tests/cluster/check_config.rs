//! `kvserver check-config`, as a user runs it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::encryption::{has_openssl, make_certificates_for, settings};
use crate::harness::KVSERVER;

const NODE: &str = "node0ip=127.0.0.1\nnode0port=7001\n";

/// Checks `text` as a file in `dir`. Returns the exit code and the output.
fn check(dir: &Path, text: &str, options: &[&str]) -> (i32, String) {
    fs::write(dir.join("a.conf"), text).unwrap();
    let mut command = Command::new(KVSERVER);
    let output = command.args(["check-config", "a.conf"]).args(options).current_dir(dir).output();
    let output = output.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn settings_are_listed_with_their_source_and_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let id = "cluster_id=01234567888888888888888888888888";
    let text = format!("{NODE}heartbeat_ms=0.05s\npassword=S3CRET\n{id}\n");
    let (code, out) = check(dir.path(), &text, &[]);
    assert_eq!(code, 0, "{out}");
    let rows: Vec<_> = out.lines().map(|row| Vec::from_iter(row.split_whitespace())).collect();
    for row in [
        "heartbeat_interval_ms 50ms line 3",
        "password (hidden) line 4",
        "snapshot_log_bytes 256mb default",
        "node0redisport 8001 default",
    ] {
        assert!(rows.contains(&row.split(' ').collect()), "{row}: {out}");
    }
    let json = check(dir.path(), &text, &["--json"]).1;
    let row = json!({ "key": "heartbeat_interval_ms", "value": "50ms", "number": 50, "line": 3 });
    let parsed: Value = serde_json::from_str(&json).unwrap();
    assert!(parsed["valid"] == true && parsed["settings"].as_array().unwrap().contains(&row));
    assert!([out, json].iter().all(|out| !out.contains("S3CRET") && !out.contains("88888888")));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "it creates nothing");
}

#[test]
fn key_without_its_node_gets_the_first_node() {
    let dir = tempfile::tempdir().unwrap();
    let out = check(dir.path(), &format!("{NODE}sentinel_port=1\ncluster_port=2\n"), &[]).1;
    assert!(out.contains("did you mean `node0clusterport`?"), "{out}");
    assert!(out.contains("did you mean `node0sentinelport`?"), "{out}");
}

#[test]
fn private_key_in_place_of_a_path_is_hidden() {
    let dir = tempfile::tempdir().unwrap();
    let pasted = "-----BEGIN PRIVATE KEY----- S3CRET";
    for certificate in ["missing.pem", pasted] {
        let tls = format!("tls_certificate={certificate}\ntls_key={pasted}\ntls_ca_certificate=a");
        let (code, out) = check(dir.path(), &format!("{NODE}{tls}\n"), &[]);
        assert!(code == 2 && !out.contains("S3CRET"), "{out}");
    }
}

#[test]
fn errors_and_warnings_decide_the_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    let (code, out) = check(dir.path(), &format!("maxmemory 2gb\n{NODE}timeout=1kb\n"), &[]);
    assert_eq!(code, 2);
    for part in ["error: a.conf:1: maxmemory:", "error: a.conf:4: timeout:", "2 errors"] {
        assert!(out.contains(part), "{out}");
    }
    assert_eq!(check(dir.path(), NODE, &["--strict"]).0, 0);
    let tiered = format!("{NODE}hot_bytes_max=16mb\nmemory_bytes_max=1gb\nnode0hotbytesmax=0\n");
    assert_eq!(check(dir.path(), &tiered, &["--strict"]).0, 0);
    assert_eq!(check(dir.path(), NODE, &["--id", "2"]).0, 2);
    for (lines, warning) in [
        ("node1ip=127.0.0.1\nnode1port=7002", "use an odd number"),
        ("listen=0.0.0.0", "without a password"),
        ("memory_bytes_max=512", "as in 512mb"),
        ("hot_bytes_max=15mb", "a.conf:3: hot_bytes_max: with only 15728640 bytes"),
        ("hot_bytes_max=1gb\nnode0hot_bytes_max=1kb", "a.conf:4: node0hotbytesmax: with only"),
        ("hot_bytes_max=1gb\nmemory_bytes_max=1gb", "limits hot and cold values together"),
        ("password=a\nsecond_password=b", "a.conf:4: second_password: nodes also accept"),
    ] {
        let text = format!("{NODE}{lines}\n");
        let (code, out) = check(dir.path(), &text, &[]);
        assert!(code == 0 && out.contains(warning), "{out}");
        assert_eq!(check(dir.path(), &text, &["--strict"]).0, 1);
    }
}

#[test]
fn password_that_all_users_can_read_is_reported() {
    // The directory of `TMPDIR` may be private.
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let secret = dir.path().join("secret");
    fs::write(&secret, "a\n").unwrap();
    for (dir_mode, mode, is_open) in
        [(0o755, 0o644, true), (0o755, 0o640, false), (0o750, 0o644, false)]
    {
        fs::set_permissions(dir.path(), Permissions::from_mode(dir_mode)).unwrap();
        fs::set_permissions(&secret, Permissions::from_mode(mode)).unwrap();
        let out = check(dir.path(), &format!("{NODE}password_file=secret\n"), &[]).1;
        assert_eq!(out.contains("all users can read secret"), is_open, "{out}");
    }
}

#[test]
fn certificates_are_checked_for_date_name_and_authority() {
    if !has_openssl() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    make_certificates_for(&dir.path().join("ours"), [3650, 3]);
    make_certificates_for(&dir.path().join("theirs"), [3650, 3650]);
    let text = format!("{NODE}{}\n", settings("ours").join("\n"));
    let out = check(dir.path(), &text, &[]).1;
    assert!(out.contains("tls_certificate: the certificate expires in 2.9 days"), "{out}");
    assert!(!out.contains("is not for") && !out.contains("refuse"), "{out}");
    let text = text.replace("127.0.0.1", "127.0.0.2").replace("ours/ca", "theirs/ca");
    let out = check(dir.path(), &text, &[]).1;
    assert!(out.contains("is not for 127.0.0.2") && out.contains("has signed it"), "{out}");
}
