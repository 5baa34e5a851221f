//! `ACL`. Users belong to the cluster; the log of denials and the usage belong to this node.

use bytes::Bytes;
use squall_kvserver_core::command::acl::{self, describe_user, join_selectors};
use squall_kvserver_core::command::prelude::{Outcome, ensure, integer, is, text};
use squall_kvserver_core::command::{Call, LONG_COST, Spec, size_cost};
use squall_kvserver_core::host::offload_if;
use squall_kvserver_core::store::users::{DEFAULT_USER, Limit, Users, hash_password};
use squall_resp::{Frame, error};

use crate::settings::Tunable;
use crate::{BroadcastRequest, Connection, Port};

const LOG_COUNT_DEFAULT: i64 = 10;
const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// The first bytes of the rules that add and remove the hash of a password.
const ADD_HASH: u8 = b'#';
const REMOVE_HASH: u8 = b'!';
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
const BITS_PER_HEX_DIGIT: usize = 4;

/// `ACL LOG [count | RESET]`
pub fn log(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut log = connection.front.shared.access.denials.lock();
    let count = match &args[2..] {
        [] => LOG_COUNT_DEFAULT,
        [word] if is(word, "RESET") => {
            log.clear();
            return Ok(Frame::OK);
        }
        [count] => integer(count)?,
        _ => return Err(super::too_many_arguments(args)),
    };
    let count = count.clamp(0, connection.front.config.get(Tunable::DenialsMax));
    Ok(Frame::array(log.iter().take(count as usize).map(|entry| {
        let denied = &entry.denied;
        Frame::fields([
            ("count", entry.count.into()),
            ("reason", denied.reason.into()),
            ("context", denied.context.name().into()),
            ("object", denied.object.as_str().into()),
            ("username", denied.username.as_str().into()),
            ("age-seconds", (entry.at.elapsed().as_millis() as f64 / 1000.0).into()),
            ("client-info", entry.client_info.trim_end().into()),
            ("entry-id", entry.id.into()),
            ("timestamp-created", entry.created_ms.into()),
            ("timestamp-last-updated", entry.updated_ms.into()),
        ])
    })))
}

/// Commits a change, and hands it to all reachable nodes before the client sees the reply.
fn change_users(connection: &mut Connection, call: Call) -> Outcome {
    let reply = connection.execute_call(call)?;
    if let Ok(Some(users)) = connection.fetch_users(0) {
        connection.front.broadcast([BroadcastRequest::OfferUsers(&users)]);
    }
    connection.update_user();
    Ok(reply)
}

/// `ACL SETUSER name [rule...]`
pub fn setuser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    set_user(connection, &args[2], &args[3..])
}

/// Applies rules to a user. No password enters the log, only its hash.
pub fn set_user(connection: &mut Connection, name: &[u8], words: &[Bytes]) -> Outcome {
    let mut rules: Vec<Bytes> = offload_if(size_cost(words) >= LONG_COST, || {
        join_selectors(words).map(|rules| rules.into_iter().map(with_hashed_password).collect())
    })?;
    connection.fetch_users(connection.identity.users_version)?;
    let access = &connection.front.shared.access;
    // As with Redis's `requirepass`, a new password is valid in addition to the configured one.
    if name == DEFAULT_USER
        && access.default_user().inherits_password
        && rules.iter().any(|rule| matches!(rule[..], [ADD_HASH | REMOVE_HASH, ..]))
        && let [configured, others @ ..] = &access.passwords[..]
    {
        let is_changing = !others.is_empty() || access.is_password_optional;
        // The record would keep a password that is to end, or lose one that clients still use.
        ensure!(
            !is_changing || rules.iter().any(|rule| is(rule, "resetpass") || is(rule, "reset")),
            "ERR the password of the configuration file is being changed; complete that first, or \
             begin the rules with resetpass"
        );
        rules.insert(0, hash_rule(ADD_HASH, configured));
    }
    // Try the rules on a copy: a malformed one may contain a password.
    acl::set_user(&mut access.users(), name, &rules)?;
    rules.insert(0, Bytes::copy_from_slice(name));
    change_users(connection, Call::of("acl|setuser", &rules))
}

fn with_hashed_password(rule: Bytes) -> Bytes {
    match &rule[..] {
        [b'>', password @ ..] => hash_rule(ADD_HASH, &hash_password(password)),
        [b'<', password @ ..] => hash_rule(REMOVE_HASH, &hash_password(password)),
        _ => rule,
    }
}

fn hash_rule(sign: u8, hash: &[u8]) -> Bytes {
    [&[sign], hash].concat().into()
}

/// `ACL DELUSER name...`
pub fn deluser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    connection.audit_deletion(&args[2..]);
    let delete =
        |connection: &mut Connection| change_users(connection, Call::of("acl|deluser", &args[2..]));
    match connection.client.port == Port::Cluster && !connection.transaction.is_running {
        true => super::repeated::change(connection, args, delete),
        false => delete(connection),
    }
}

/// Returns the cluster's users or, if it does not respond, this node's copy.
fn latest_users(connection: &mut Connection) -> Users {
    connection.try_fetch_users();
    connection.front.shared.access.users()
}

/// `ACL GETUSER name`
pub fn getuser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(latest_users(connection).get(&args[2]).map(|user| describe_user(user)).into())
}

/// `ACL LIST`
pub fn list(connection: &mut Connection) -> Outcome {
    let users = latest_users(connection);
    Ok(Frame::bulks(users.iter().map(|user| {
        let rules = user.rules().join(&b' ');
        [b"user", &user.name[..], &rules].join(&b' ')
    })))
}

/// `ACL USERS`
pub fn users(connection: &mut Connection) -> Outcome {
    Ok(Frame::bulks(latest_users(connection).iter().map(|user| &user.name)))
}

/// `ACL WHOAMI`
pub fn whoami(connection: &mut Connection) -> Outcome {
    Ok(connection.identity.user.name.clone().into())
}

fn not_found(kind: &str, name: &[u8]) -> Frame {
    error!("ERR {kind} '{}' not found", text(name))
}

/// `ACL DRYRUN name command [argument...]`
pub fn dryrun(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let name = &args[2];
    let command = &args[3..];
    let users = latest_users(connection);
    let user = users.get(name).ok_or_else(|| not_found("User", name))?;
    let spec = Spec::of(command).map_err(|_| not_found("Command", &command[0]))?;
    let Err(denial) = user.permit(&Call::new(spec, command.to_vec())?) else {
        return Ok(Frame::OK);
    };
    Ok(denial.explain(name).into())
}

/// `ACL USAGE name`
pub fn usage(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let name = &args[2];
    // The store counts only the memory of a user with a limit.
    let has_limit = latest_users(connection).resolve(name).limit(Limit::Memory).is_some();
    let memory = if has_limit {
        connection.execute_call(Call::of("acl|usage", &args[2..]))?
    } else {
        Frame::Nil
    };
    let of_users = connection.front.shared.access.usage();
    let usage = of_users.into_iter().find(|usage| usage.name == name);
    let usage = usage.ok_or_else(|| not_found("User", name))?;
    let refusals = usage.refusals.into_iter().map(|(reason, count)| (reason, count.into()));
    Ok(Frame::fields([
        ("connections", usage.connections.into()),
        ("memory", memory),
        ("refused", Frame::fields(refusals)),
    ]))
}

/// `ACL GENPASS [bits]`
pub fn genpass(args: &[Bytes]) -> Outcome {
    let bits = match &args[2..] {
        [] => PASSWORD_BITS_DEFAULT,
        [bits] => integer(bits)?,
        _ => return Err(super::too_many_arguments(args)),
    };
    ensure!(
        (1..=PASSWORD_BITS_MAX).contains(&bits),
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
         number up to {PASSWORD_BITS_MAX}"
    );
    let mut password = vec![0; (bits as usize).div_ceil(BITS_PER_HEX_DIGIT)];
    getrandom::fill(&mut password).map_err(|error| error!("ERR no random numbers: {error}"))?;
    for byte in &mut password {
        *byte = HEX_DIGITS[usize::from(*byte) % HEX_DIGITS.len()];
    }
    Ok(password.into())
}
