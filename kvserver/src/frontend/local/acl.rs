//! `ACL`. Users belong to the cluster; the log of denials and the usage belong to this node.

use squall_kvserver_core::command::acl::{self, describe_user, join_selectors};
use squall_kvserver_core::store::users::{DEFAULT_USER, Limit, Users, hash_password};

use super::prelude::*;
use crate::frontend::settings::Tunable;

pub fn log(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mut log = connection.front.shared.access.denials.lock();
    let count = match &args[2..] {
        [] => 10,
        [word] if is(word, "RESET") => {
            log.clear();
            return Ok(Frame::OK);
        }
        [count] => integer(count)?,
        _ => return Err(SYNTAX_ERROR),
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
        ])
    })))
}

/// Commits a change, and hands it to all reachable nodes before the client sees the reply.
fn change(connection: &mut Connection, call: Call) -> Outcome {
    let reply = connection.execute_call(call)?;
    if let Ok(Some(users)) = connection.fetch_users(0) {
        connection.front.broadcast([BroadcastRequest::OfferUsers(&users)]);
    }
    connection.update_user();
    Ok(reply)
}

pub fn setuser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    set_user(connection, &args[2], &args[3..])
}

pub fn set_user(connection: &mut Connection, name: &[u8], words: &[Bytes]) -> Outcome {
    let signed = |sign: &[u8], hash: &[u8]| Bytes::from([sign, hash].concat());
    let hashed = |rule: Bytes| match &rule[..] {
        [b'>', password @ ..] => signed(b"#", &hash_password(password)),
        [b'<', password @ ..] => signed(b"!", &hash_password(password)),
        _ => rule,
    };
    let mut rules: Vec<Bytes> =
        offload_if(squall_kvserver_core::command::size_cost(words) >= LONG_COST, || {
            join_selectors(words).map(|rules| rules.into_iter().map(hashed).collect())
        })?;
    connection.fetch_users(connection.identity.users_version)?;
    let access = &connection.front.shared.access;
    // As with Redis's `requirepass`, a new password is valid in addition to the configured one.
    if name == DEFAULT_USER
        && access.default_user().inherits_password
        && rules.iter().any(|rule| matches!(rule[..], [b'#' | b'!', ..]))
    {
        rules.splice(..0, access.password.iter().map(|hash| signed(b"#", hash)));
    }
    // A malformed rule may contain a password, and must not enter the log.
    acl::set_user(&mut access.users(), name, &rules)?;
    rules.insert(0, Bytes::copy_from_slice(name));
    change(connection, Call::of("acl|setuser", &rules))
}

pub fn deluser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    change(connection, Call::of("acl|deluser", &args[2..]))
}

fn current(connection: &mut Connection) -> Users {
    connection.try_fetch_users();
    connection.front.shared.access.users()
}

pub fn getuser(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(current(connection).get(&args[2]).map(|user| describe_user(user)).into())
}

pub fn list(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let users = current(connection);
    let lines =
        users.iter().map(|user| [b"user", &user.name[..], &user.rules().join(&b' ')].join(&b' '));
    Ok(Frame::bulks(lines))
}

pub fn names(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(Frame::bulks(current(connection).iter().map(|user| &user.name)))
}

pub fn whoami(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(connection.identity.user.name.clone().into())
}

fn not_found(kind: &str, name: &[u8]) -> Frame {
    error!("ERR {kind} '{}' not found", text(name))
}

pub fn dryrun(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let users = current(connection);
    let user = users.get(&args[2]).ok_or_else(|| not_found("User", &args[2]))?;
    let spec = Spec::of(&args[3..]).map_err(|_| not_found("Command", &args[3]))?;
    let Err(denial) = user.permit(&Call::new(spec, args[3..].to_vec())?) else {
        return Ok(Frame::OK);
    };
    let (kind, name) = (denial.reason(), denial.object());
    let verb = if kind == "command" { "run" } else { "access" };
    Ok(format!("This user has no permissions to {verb} the '{name}' {kind}").into())
}

pub fn usage(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let is_counted = current(connection).resolve(&args[2]).limit(Limit::Memory).is_some();
    let memory = is_counted
        .then(|| connection.execute_call(Call::of("acl|usage", &args[2..])))
        .transpose()?;
    let usage =
        connection.front.shared.access.usage().into_iter().find(|usage| usage.name == args[2]);
    let usage = usage.ok_or_else(|| not_found("User", &args[2]))?;
    let refusals = usage.refusals.into_iter().map(|(reason, count)| (reason, count.into()));
    Ok(Frame::fields([
        ("connections", usage.connections.into()),
        ("memory", memory.into()),
        ("refused", Frame::fields(refusals)),
    ]))
}

pub fn genpass(_: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let bits = args.get(2).map_or(Ok(256), |bits| integer(bits))?;
    ensure!(
        (1..=4096).contains(&bits),
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
         number up to 4096"
    );
    let mut random = vec![0_u8; (bits as usize).div_ceil(4)];
    getrandom::fill(&mut random).map_err(|error| error!("ERR no random numbers: {error}"))?;
    Ok(Bytes::from_iter(random.iter().map(|byte| b"0123456789abcdef"[usize::from(byte % 16)]))
        .into())
}

pub fn no_file(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Err(Frame::error(
        "ERR This Redis instance is not configured to use an ACL file. The cluster stores each \
         ACL SETUSER durably.",
    ))
}
