//! The replicated part of `ACL`. The connection's part is the front end's `local/acl.rs`.

use super::prelude::*;
use crate::store::users::DEFAULT_USER;

/// `ACL SETUSER username [rule ...]`. The connection has hashed the passwords.
pub fn set(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        super::acl::set_user_at(db.store.level(), &mut db.store.users, &args[2], &args[3..])?;
        db.store.update_accounts();
        Ok(Frame::OK)
    })
}

/// `ACL DELUSER username ...`
pub fn delete(args: &[Bytes]) -> Parsed<impl Update> {
    let names = &args[2..];
    let spares_default = names.iter().all(|name| name != DEFAULT_USER);
    ensure!(spares_default, "ERR The 'default' user cannot be removed");
    Ok(move |db: &mut Writer| {
        let deleted = count_changes(names, |name| db.store.users.remove(name));
        db.store.update_accounts();
        Ok(deleted.into())
    })
}

/// `users version` replies with the encoded users, or with nil if the caller has this version.
pub fn newer(args: &[Bytes]) -> Parsed<impl Query> {
    let known = count(&args[1])? as u64;
    Ok(move |db: Reader| {
        let users = &db.store.users;
        Ok(if users.version > known { Bytes::from(users.encode()).into() } else { Frame::Nil })
    })
}

/// The replicated part of `ACL USAGE username`: the memory of that user's keys.
pub fn memory(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.store.user_bytes(&args[2]).into()))
}
