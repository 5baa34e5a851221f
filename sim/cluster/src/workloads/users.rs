//! An ACL user whose rules and memory limit change while it writes.
//!
//! The comparison of replicas is the main check. A replica that restores other rules from a
//! snapshot, or counts other bytes and so refuses other writes, has a different state.

use super::client::Client;
use super::{Verdict, Workload};
use crate::clients::connect;
use redis::{RedisResult, Value, cmd};
use squall_client::features;

/// No version of the user may write it.
const FORBIDDEN: &str = "unseen-forbidden";
const KEYS: [&str; 5] = ["tenant-a1", "tenant-a2", "tenant-b1", "tenant-b2", FORBIDDEN];
const SCRIPT: &str = "return redis.call('APPEND', ARGV[1], ARGV[2])";

pub(super) struct Users;

fn change(client: &mut Client) -> Verdict {
    let random = &mut client.random;
    let keys = random.choice(&["~tenant-*", "~tenant-a*", "%W~tenant-b* (~tenant-a1 +set)"]);
    let commands = random.choice(&["+@all", "+@all -del", "+del", "-@all +@string +eval", "-get"]);
    let memory = random.choice(&[0, 200, 500, 1_000]);
    let rules = format!("on >word resetkeys clearselectors {keys} {commands} memory={memory}");
    let command = match random.chance(0.1) {
        true => "ACL DELUSER tenant".to_owned(),
        false => format!("ACL SETUSER tenant {rules}"),
    };
    client.call(&Vec::from_iter(command.split(' '))).map(drop)
}

fn write(client: &mut Client) -> RedisResult<()> {
    let connection = &mut connect(&client.cluster.traffic, client.random.index(100))?;
    cmd("AUTH").arg("tenant").arg("word").exec(connection)?;
    for _ in 0..4 {
        let (key, value) = (*client.random.choice(&KEYS), "x".repeat(client.random.index(150)));
        match client.random.below(5) {
            0 => cmd("DEL").arg(key).exec(connection),
            1 => cmd("PSETEX").arg(key).arg(1_500).arg(value).exec(connection),
            2 => cmd("EVAL").arg(SCRIPT).arg(0).arg(key).arg(value).exec(connection),
            _ => cmd("SET").arg(key).arg(value).exec(connection),
        }?;
        client.pause(400);
    }
    Ok(())
}

impl Workload for Users {
    fn clients(&self) -> usize {
        1
    }

    fn level(&self) -> u32 {
        features::USERS
    }

    fn step(&self, _: usize, client: &mut Client) -> Verdict {
        client.pause(1_200);
        if client.random.chance(0.3) {
            return change(client);
        }
        // Any refusal may be right: a change with an unknown outcome can take effect at any time.
        _ = write(client);
        Ok(())
    }

    fn check(&self, client: &mut Client) -> Verdict {
        let exists = client.retry(|client| client.call(&["EXISTS", FORBIDDEN]))?;
        require!(exists == Value::Int(0), "a user has written a key outside its patterns");
        Ok(())
    }
}
