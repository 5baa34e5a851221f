//! The replicated part of `ACL`. The connection's part is `frontend/local/acl.rs`.

use super::prelude::*;
use crate::store::users::DEFAULT_USER;

/// The connection has hashed the passwords.
pub fn set(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        super::acl::set_user(&mut db.store.users, &args[2], &args[3..])?;
        db.store.update_accounts();
        Ok(Frame::OK)
    })
}

pub fn delete(args: &[Bytes]) -> Parsed<impl Update> {
    let names = &args[2..];
    let spares_default = names.iter().all(|name| name != DEFAULT_USER);
    ensure!(spares_default, "ERR The 'default' user cannot be removed");
    Ok(move |db: &mut Writer| {
        let deleted = names.iter().filter(|name| db.store.users.remove(name)).count();
        db.store.update_accounts();
        Ok(deleted.into())
    })
}

/// Replies with the encoded users, or with nil if the caller has this version.
pub fn newer(args: &[Bytes]) -> Parsed<impl Query> {
    let known = count(&args[1])? as u64;
    Ok(move |db: Reader| {
        Ok((db.store.users.version > known).then(|| Bytes::from(db.store.users.encode())).into())
    })
}

pub fn memory(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.store.user_bytes(&args[2]).into()))
}
