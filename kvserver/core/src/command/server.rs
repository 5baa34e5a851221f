//! The commands about the server that need the replicated state, or that scripts may call.

use super::prelude::*;
use crate::store::{ID_RANGE_MAX, Message};

pub fn ping(args: &[Bytes]) -> Parsed<impl Query> {
    ensure!(args.len() <= 2, wrong_arity("ping"));
    Ok(move |_: Reader| Ok(args.get(1).map_or(Frame::status("PONG"), Frame::from)))
}

/// Replies with the time of the log, by which keys expire.
pub fn time(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let now_ms = db.store.to_unix_ms(db.now_ms);
        Ok(Frame::bulks([now_ms / 1000, now_ms % 1000 * 1000].map(|part| part.to_string())))
    })
}

/// `INFO` within a script: only what is equal on all replicas.
pub fn info(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let (used, limit) = (db.store.bytes(), db.setting(Setting::MemoryBytesMax));
        Ok(Frame::text(&format!(
            "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\n\r\n# Memory\r\n\
             used_memory:{used}\r\nmaxmemory:{limit}\r\n\r\n# Replication\r\nrole:master\r\n"
        )))
    })
}

/// `PUBLISH` within an entry of the log. The replicated state knows no subscribers to count.
pub fn publish(args: &[Bytes], is_sharded: bool) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let message = Message { is_sharded, channel: args[1].clone(), payload: args[2].clone() };
        db.store.messages.push(message);
        Ok(Frame::Integer(0))
    })
}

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

pub fn check(args: &[Bytes]) -> Parsed<impl Update> {
    let number = super::version::parse(&args[1])?;
    Ok(move |db: &mut Writer| {
        db.store.request_check(number);
        Ok(Frame::OK)
    })
}

/// The replicated part of `CONFIG SET`. The connection has checked names and values.
pub fn config_set(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        for [name, value] in args[2..].as_chunks().0 {
            let setting = Setting::named(&text(name).to_ascii_lowercase()).ok_or(SYNTAX_ERROR)?;
            db.store.settings.set(setting, setting.parse(value).map_err(|_| SYNTAX_ERROR)?);
        }
        Ok(Frame::OK)
    })
}
