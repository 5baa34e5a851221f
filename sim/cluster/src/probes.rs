//! Checks of `WATCH`, expiry and shared state: short sequences on private keys, with known results.
//!
//! No probe bounds the expiry time during faults, because a delayed message may delay log time.

use crate::checker::Checker;
use crate::clients::{Traffic, connect};
use crate::splits::SPREAD_KEYS;
use redis::{Connection, RedisResult, Value, cmd};
use squall_kvserver::features;
use squall_sim::{Random, World};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// They have a day to live. One is in each quarter of the slots.
const LASTING_KEYS: [&str; 4] = ["{a}lasting", "{b}lasting", "{c}lasting", "{d}lasting"];
/// One second, on a clock that may be slow.
const USERS_CONFIRMED_FOR: Duration = Duration::from_millis(1200);

/// Probes random nodes until the run stops. Returns whether the lasting keys were set.
pub(crate) fn probe(traffic: &Traffic, checker: &Checker, world: &World) -> bool {
    let mut random = world.random("probes");
    let mut has_lasting = false;
    while !traffic.stop.load(Relaxed) {
        std::thread::sleep(random.duration(Duration::from_millis(100)..Duration::from_secs(1)));
        if crate::clients::is_idle_time(world) {
            continue;
        }
        let Ok(mut connection) = connect(traffic, random.index(100)) else { continue };
        let set =
            |key: &&str| cmd("SETEX").arg(key).arg(86_400).arg(1).exec(&mut connection).is_ok();
        has_lasting = has_lasting || LASTING_KEYS.iter().all(set);
        let key = format!("probe-{}", traffic.token());
        // An error leaves the outcome open, and the key is never used again.
        let _ = if traffic.has_splits && random.chance(0.25) {
            match random.chance(0.5) {
                true => load_function(traffic, &mut connection, &mut random),
                false => revoke_user(traffic, world, &mut connection, &mut random),
            }
        } else if random.chance(0.5) && checker.level() >= features::REMOVED_VERSIONS {
            watch_absent(traffic, &mut connection, &key, &mut random)
        } else {
            expire(traffic, &mut connection, &key, &mut random)
        };
    }
    has_lasting
}

fn watch_absent(
    traffic: &Traffic,
    connection: &mut Connection,
    key: &str,
    random: &mut Random,
) -> RedisResult<()> {
    cmd("WATCH").arg(key).exec(connection)?;
    cmd("PSETEX").arg(key).arg(random.below(200) + 1).arg(1).exec(connection)?;
    if random.chance(0.5) {
        cmd("DEL").arg(key).exec(connection)?;
    }
    std::thread::sleep(random.duration(Duration::ZERO..Duration::from_millis(600)));
    if redis::pipe().atomic().cmd("DEL").arg(key).query::<Value>(connection)? != Value::Nil {
        traffic.fail(format!("a transaction ran though {key} was written after WATCH"));
    }
    Ok(())
}

/// Reads a key while a `PERSIST` races with its expiry.
fn expire(
    traffic: &Traffic,
    connection: &mut Connection,
    key: &str,
    random: &mut Random,
) -> RedisResult<()> {
    let mut other = connect(traffic, random.index(100))?;
    cmd("PSETEX").arg(key).arg(50).arg(1).exec(connection)?;
    std::thread::sleep(random.duration(Duration::from_millis(25)..Duration::from_millis(50)));
    other.send_packed_command(&cmd("PERSIST").arg(key).get_packed_command())?;
    let mut was_gone = false;
    for _ in 0..5 {
        let exists: bool = cmd("EXISTS").arg(key).query(connection)?;
        if was_gone && exists {
            traffic.fail(format!("{key} had expired, and exists again"));
        }
        was_gone = !exists;
        std::thread::sleep(Duration::from_millis(2));
    }
    cmd("DEL").arg(key).exec(connection)
}

/// After `OK` a function runs in each partition, at any node.
fn load_function(
    traffic: &Traffic,
    connection: &mut Connection,
    random: &mut Random,
) -> RedisResult<()> {
    let (name, mut other) = (format!("f{}", traffic.token()), connect(traffic, random.index(100))?);
    let library = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
    cmd("FUNCTION").arg("LOAD").arg(library).exec(connection)?;
    for key in SPREAD_KEYS {
        let result = cmd("FCALL").arg(&name).arg(1).arg(key).exec(&mut other);
        if result.as_ref().is_err_and(|error| error.to_string().contains("Function not found")) {
            traffic.fail(format!("the partition of {key} lacks function {name} after its load"));
        }
        result?;
    }
    cmd("FUNCTION").arg("DELETE").arg(name).exec(connection)
}

/// After `OK` a user that has lost a command runs it in no partition. A node that the change has
/// not reached may rely on its last confirmation of the users, for one second. Without faults, the
/// change reaches every node of a LAN in time.
fn revoke_user(
    traffic: &Traffic,
    world: &World,
    connection: &mut Connection,
    random: &mut Random,
) -> RedisResult<()> {
    let (user, mut other) = (format!("u{}", traffic.token()), connect(traffic, random.index(100))?);
    cmd("ACL").arg(("SETUSER", &user, "on", ">word", "~*", "+set")).exec(connection)?;
    cmd("AUTH").arg(&user).arg("word").exec(&mut other)?;
    cmd("ACL").arg(("SETUSER", &user, "-set")).exec(connection)?;
    let may_be_unreached = !traffic.is_lan || traffic.is_disturbed.load(Relaxed);
    let until = world.now() + if may_be_unreached { USERS_CONFIRMED_FOR } else { Duration::ZERO };
    for key in SPREAD_KEYS {
        // Returns when the write was sent, if it has succeeded.
        let mut write =
            || Some(world.now()).filter(|_| cmd("SET").arg(key).arg(1).exec(&mut other).is_ok());
        let mut written = write();
        if written.is_some_and(|sent| sent < until) {
            std::thread::sleep(USERS_CONFIRMED_FOR);
            written = write();
        }
        if written.is_some() {
            traffic.fail(format!("user {user} has written {key} after it lost the permission"));
        }
    }
    cmd("ACL").arg("DELUSER").arg(user).exec(connection)
}

/// Checks, without faults, that a key expires and that one with a day to live is still there.
pub(crate) fn check_lifetimes(traffic: &Traffic, expects_lasting: bool) {
    let Ok(kv_client) = squall_kvserver::client::KvClient::new(&traffic.config) else { return };
    if expects_lasting && LASTING_KEYS.iter().any(|key| matches!(kv_client.get(*key), Ok(None))) {
        traffic.fail("a key with a day to live has expired, though most clocks were right".into());
    }
    let _ = kv_client.execute(vec![crate::clients::words(["PSETEX", "brief", "100", "1"])], false);
    let has_expired = |_| {
        std::thread::sleep(Duration::from_millis(200));
        matches!(kv_client.get("brief"), Ok(None))
    };
    if !(0..300).any(has_expired) {
        traffic.fail("without faults a key with 100 ms to live has not expired in a minute".into());
    }
}
