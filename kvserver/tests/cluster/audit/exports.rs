//! Exports through the Redis port, whose transfer may stall or break.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::json;

use super::{ANN, ON, expect, show};
use crate::harness::Cluster;

#[test]
fn stalled_export_has_a_line_and_a_broken_one_has_failed() {
    let cluster = Cluster::single_node(&[ON]);
    // More than the sockets' buffers take, also after compression.
    let mut state = 1_u64;
    let mut letter = || {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1);
        char::from(b'0' + (state >> 58) as u8)
    };
    let value = String::from_iter((0..500_000).map(|_| letter()));
    let mut redis = cluster.redis(1);
    for key in 0..40 {
        assert_eq!(redis.call(&["SET", &key.to_string(), &value]).text(), "OK");
    }
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let migrate = format!("MIGRATE 127.0.0.1 {} 1 0 60000", target.local_addr().unwrap().port());
    let commands = [("sync", "SYNC"), ("export", "EXPORT CHANGES"), ("migrate", &migrate)];
    let stalled = commands.map(|(name, command)| {
        let mut redis = cluster.redis(1);
        redis.send(format!("{command}\r\n").as_bytes()).unwrap();
        expect(&cluster, 1, json!({ "command": name, "outcome": "started" }));
        redis
    });
    drop((stalled, target));
    for (name, _) in commands {
        expect(&cluster, 1, json!({ "command": name, "outcome": "failed" }));
    }
}

#[test]
fn first_transfer_of_each_user_has_lines() {
    let cluster = Cluster::single_node(&[ON]);
    let steps = "EXPORT GROUPS 0;EXPORT CHANGES;EXPORT CHANGES";
    // The replies are no texts.
    let mut stream = TcpStream::connect(cluster.redis_address(1)).unwrap();
    let commands = format!("{steps};{ANN};{steps};QUIT;").replace(';', "\r\n");
    stream.write_all(commands.as_bytes()).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(
        show(&cluster, 1, "export", "user arguments outcome"),
        [
            "default [CHANGES] started",
            "default [CHANGES] ok",
            "ann [CHANGES] started",
            "ann [CHANGES] ok"
        ]
    );
}
