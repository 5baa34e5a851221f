//! The commands about the server that need the replicated state, or that scripts may call.

use squall_api::features::SAFEGUARDS;

use super::keyspace::version;
use super::prelude::*;
use crate::store::{DatabaseStats, ID_RANGE_MAX, Message};

/// `PING [message]` and `ECHO message` within the log
pub fn ping(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(args.len() <= 2, wrong_arity("ping"));
    Ok(move |_: Reader| Ok(args.get(1).map_or(Frame::status("PONG"), Frame::from)))
}

/// `TIME` replies with log time, by which keys expire.
pub fn time(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let now_ms = db.store.to_unix_ms(db.now_ms);
        let seconds = now_ms / 1000;
        let microseconds = now_ms % 1000 * 1000;
        Ok(Frame::bulks([seconds.to_string(), microseconds.to_string()]))
    })
}

/// `INFO` within a script: only what is equal on all replicas.
pub fn info(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let used = db.store.bytes();
        let limit = db.setting(Setting::MemoryBytesMax);
        let version = squall_api::features::redis_version(db.store.level());
        let mut keyspace = String::new();
        if db.store.level() >= SAFEGUARDS {
            let databases = db.store.used_databases().iter().map(DatabaseStats::of);
            keyspace += "\r\n# Keyspace\r\n";
            keyspace += &DatabaseStats::describe_all(databases, db.now_ms);
        }
        Ok(Frame::text(&format!(
            "# Server\r\nredis_version:{version}\r\nredis_mode:standalone\r\n\r\n# Memory\r\n\
             used_memory:{used}\r\nmaxmemory:{limit}\r\n\r\n# Replication\r\nrole:master\r\n\
             {keyspace}"
        )))
    })
}

/// `PUBLISH channel message` within the log. The replicated state knows no subscribers to count.
pub fn publish(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        db.store.messages.push(message(args));
        Ok(Frame::Integer(0))
    })
}

/// `SPUBLISH shardchannel message` within the log
pub fn spublish(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        db.store.messages.push(Message { is_sharded: true, ..message(args) });
        Ok(Frame::Integer(0))
    })
}

fn message(args: &[Bytes]) -> Message {
    Message { is_sharded: false, channel: args[1].clone(), payload: args[2].clone() }
}

/// `NEXTID [count]`
pub fn next_id(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() <= 2, wrong_arity("nextid"));
    let count = args.get(1).map_or(Ok(1), |count| integer(count))? as u64;
    ensure!((1..=ID_RANGE_MAX).contains(&count), "ERR count must be between 1 and {ID_RANGE_MAX}");
    Ok(move |db: &mut Writer| {
        let unix_ms = db.store.to_unix_ms(db.now_ms);
        let first = db.store.ids.take(count, unix_ms);
        Ok(first.ok_or(Frame::error("ERR all unique numbers are used"))?.into())
    })
}

/// `CHECK number`
pub fn check(args: &[Bytes]) -> Parsed<impl Update> {
    let number = version::parse(&args[1])?;
    Ok(move |db: &mut Writer| {
        db.store.request_check(number);
        Ok(Frame::OK)
    })
}

/// The replicated part of `CONFIG SET`. The connection has checked names and values.
pub fn config_set(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        for [name, value] in args[2..].as_chunks().0 {
            let setting =
                AnySetting::named(&text(name).to_ascii_lowercase()).ok_or(SYNTAX_ERROR)?;
            let level = setting.level_of(value);
            ensure!(level < SAFEGUARDS || level <= db.store.level(), SYNTAX_ERROR);
            db.store.settings.set(setting, setting.parse(value).map_err(|_| SYNTAX_ERROR)?);
        }
        Ok(Frame::OK)
    })
}
