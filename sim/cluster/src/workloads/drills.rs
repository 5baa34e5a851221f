//! Short exercises of scripts and blocking commands across partitions, after the faults have ended.
//! Each reaches a state that random requests rarely do. With four partitions, the tags `{b}`,
//! `{c}`, `{d}` and `{a}` lie in one each.

use super::Verdict;
use super::client::{Client, words};
use redis::{Value, cmd};
use std::thread::sleep;
use std::time::Duration;

const ROUNDS: u32 = 8;

pub(super) fn run(client: &mut Client) -> Verdict {
    pieces_repeat_their_drafts(client)?;
    unused_turn_passes_on(client)?;
    contenders_do_not_deadlock(client)?;
    scripts_follow_permissions(client)
}

/// Sends a command on a new connection, without waiting for its reply.
fn start(client: &Client, line: &str) -> Option<Client> {
    let (mut other, words) = (client.twin(), Vec::from_iter(line.split(' ')));
    let packed = cmd(words[0]).arg(&words[1..]).get_packed_command();
    other.open().ok()?.send_packed_command(&packed).ok()?;
    Some(other)
}

/// The node itself compares them, and a client takes its error for a violation.
fn pieces_repeat_their_drafts(client: &mut Client) -> Verdict {
    // Its replies depend on the time, on an expiry, and on a list to which a waiter moves.
    const SCRIPT: &str = "redis.call('xadd', KEYS[1], '*', 'f', 1) redis.call('incr', KEYS[2]) \
                          redis.call('rpush', KEYS[3], 1) \
                          for i = 1, 8 do redis.call('exists', KEYS[1]) end";
    let (mut took, world) = (Duration::ZERO, client.cluster.world.clone());
    for round in 0..ROUNDS {
        let delay = took * round / ROUNDS;
        let _waiter = start(client, "BLMOVE {a}source {a}target LEFT LEFT 5");
        let lifetime_ms = (1 + delay.as_millis()).to_string();
        _ = client.call(&["SET", "{d}brief", "7", "PX", &lifetime_ms])?;
        let (mut pusher, started) = (client.twin(), world.now());
        let pushing = std::thread::spawn(move || {
            sleep(delay);
            pusher.call(&["RPUSH", "{a}source", "x"])
        });
        _ = client.call(&["EVAL", SCRIPT, "3", "{b}stream", "{d}brief", "{a}target"])?;
        took = world.now() - started;
        _ = pushing.join().map_err(|_| "the pusher has panicked")??;
    }
    Ok(())
}

/// The first waiter is woken for both keys, and takes from only one.
fn unused_turn_passes_on(client: &mut Client) -> Verdict {
    let waiters = ["BLPOP {a}turn {b}turn 0", "BLPOP {c}turn {b}turn 0"].map(|line| {
        let waiter = start(client, line);
        sleep(Duration::from_millis(300));
        waiter
    });
    let pushes: [&[&str]; 2] = [&["RPUSH", "{a}turn", "x"], &["RPUSH", "{b}turn", "y"]];
    let ([Some(_first), Some(mut second)], Ok(_)) = (waiters, client.transaction(&pushes)?) else {
        return Ok(());
    };
    let reply = second.open().and_then(|connection| connection.recv_response());
    if reply.is_err_and(|error| error.is_timeout()) {
        let left = client.retry(|client| client.call(&["LLEN", "{b}turn"]))?;
        require!(left == Value::Int(0), "without faults a blocked client misses an element");
    }
    Ok(())
}

/// Only the end of a lease would break a deadlock. A late election or move delays single rounds.
fn contenders_do_not_deadlock(client: &mut Client) -> Verdict {
    const LEASE: Duration = Duration::from_millis(500);
    const HOT: &str = "MSET {a}hot 1 {b}hot 1 {c}hot 1 {d}hot 1";
    const CONTENDERS: u32 = 4;
    let time_of = |clients: u32| {
        let started = client.cluster.world.now();
        // With equal keys, they would take turns at their node.
        let start = |own| start(client, &format!("{HOT} hot{own} 1"));
        for mut contender in Vec::from_iter((0..clients).filter_map(start)) {
            _ = contender.open().and_then(|connection| connection.recv_response());
        }
        client.cluster.world.now() - started
    };
    let has_stalled = |_: &u32| LEASE.max(4 * CONTENDERS * time_of(1)) < time_of(CONTENDERS);
    let stalls = (0..ROUNDS).filter(has_stalled).count() as u32;
    require!(2 * stalls <= ROUNDS, "without faults, transactions wait until their leases end");
    Ok(())
}

fn scripts_follow_permissions(client: &mut Client) -> Verdict {
    const SCRIPT: &str = "return redis.pcall('set', '{c}guarded', 1).err or 'written'";
    let mut user = client.twin();
    // Of the errors, only a denial speaks of the script.
    for (keys, wrong) in [("~*", " script"), ("~*declared", "written")] {
        let change = ["ACL", "SETUSER", "drill", "on", ">drill", "+@all", "resetkeys", keys];
        // A request in doubt could restore the permission later.
        if client.call(&change)?.is_err() || user.call(&["AUTH", "drill", "drill"])?.is_err() {
            return Ok(());
        }
        if let Ok(reply) = user.call(&["EVAL", SCRIPT, "2", "{a}declared", "{b}declared"])? {
            let reply = words(&reply).concat();
            require!(!reply.contains(wrong), "a script of a user with {keys} replies {reply}");
        }
    }
    Ok(())
}
