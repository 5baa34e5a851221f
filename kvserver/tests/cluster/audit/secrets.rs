//! No line has a password, and no text of a client makes a line.

use std::fs;

use serde_json::json;

use super::{ON, console, expect, lines, path, show};
use crate::harness::Cluster;

#[test]
fn passwords_stay_out_even_with_all_commands_and_values() {
    let cluster = Cluster::single_node(&[ON, "audit_users=*", "audit_keys=*", "audit_values=yes"]);
    let hash = "5ec2e7".repeat(11)[..64].to_owned();
    let mut redis = cluster.redis(1);
    let migrate = format!("MIGRATE 127.0.0.1 {} \"\" 0 1000", cluster.ports[0].redis);
    for command in [
        &format!("ACL SETUSER ann on >secret1 #{hash} ~shop:* +get"),
        &format!("ACL SETUSER ann <secret1 !{hash}"),
        "ACL SETUSER ann secret2",
        "ACL SETUSER ann >my secret3",
        "ACL SETUSER ann (>secret4)",
        "ACL SETUSER >secret5",
        "ACL DRYRUN ann AUTH secret6",
        "AUTH secret7",
        "AUTH secret8 ann",
        "AUTH ann secret9",
        "AUTH ann secret10 more",
        "HELLO 2 AUTH secret11 ann",
        "HELLO 2 secret12",
        "secret13",
        "CONFIG SET requirepas secret14",
        "CONFIG SET secret15 requirepass",
        "CONFIG SET maxmemory secret16",
        "CONFIG SET masterauth secret17",
        "COMMAND GETKEYS MIGRATE host 1 key 0 1 AUTH secret18",
        &format!("MIGRATE 127.0.0.1 {} absent 0 1 AUTH2 ann secret19", cluster.ports[0].redis),
        &format!("{migrate} KEYS absent AUTH secret29"),
        &format!("{migrate} KEYS absent AUTH ann secret30"),
        "MULTI;ACL SETUSER ann >secret20;CONFIG SET requirepas secret21;EXEC",
        "ACL SETUSER former;ACL DELUSER former secret28",
        "SET shown value",
        "CONFIG SET REQUIREPASS secret22 maxmemory 0",
        "CONFIG SET requirepass \"\"",
    ] {
        redis.run(command);
    }
    console(&cluster, "secret23", "secret24", json!("sign_in"));
    for rule in [">secret25", "secret26", &format!("#{hash}")] {
        cluster.kvctl(&["exec", "ACL", "SETUSER", "ann", rule]);
    }
    redis.run("ACL SETUSER bob on nopass;AUTH bob any;ACL SETUSER bob >secret27");

    let changes = show(&cluster, 1, "users", "arguments outcome");
    assert_eq!(changes[0], "[ann,on,(redacted),(redacted),~shop:*,+get] ok");
    assert_eq!(changes[2], "failed");
    let text = fs::read_to_string(path(&cluster, 1)).unwrap();
    assert!(!text.contains("secret") && !text.contains("5ec2e7"), "{text}");
    expect(&cluster, 1, json!({ "command": "acl|deluser", "arguments": ["former", "(redacted)"] }));
    expect(&cluster, 1, json!({ "command": "set", "arguments": ["shown", "value"] }));
    expect(&cluster, 1, json!({ "arguments": ["REQUIREPASS", "(redacted)", "maxmemory", "0"] }));
    expect(&cluster, 1, json!({ "event": "login", "user": null, "error": "WRONGPASS" }));
}

#[test]
fn text_of_a_client_stays_within_its_field() {
    let cluster = Cluster::single_node(&[ON, "audit_keys=*", "audit_values=yes"]);
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run(r#"SET "\"}\n{\"event\":\"flush\"}\r\xff" "\x1b[2J""#), "OK");
    let keys = Vec::from_iter((0..10_000).map(|number| format!("{number:0>2000}")));
    redis.call(&[&["DEL".to_owned()], &keys[..]].concat());

    let set = expect(&cluster, 1, json!({ "command": "set" }));
    assert_eq!(set["keys"], json!([r#""}\x0a{"event":"flush"}\x0d\xff"#]));
    assert_eq!(set["arguments"][1], r"\x1b[2J");
    let del = expect(&cluster, 1, json!({ "command": "del" }));
    assert_eq!(del["keys"][4], r"\(+9996 more)");
    assert!(del.to_string().len() < 40_000);
    assert_eq!(lines(&cluster, 1).len(), 3);
}
