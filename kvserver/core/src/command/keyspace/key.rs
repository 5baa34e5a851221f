//! Finds, deletes, renames and copies keys of any type.

use crate::command::prelude::*;

const SAME_OBJECT: Frame = Frame::error("ERR source and destination objects are the same");

/// `DEL key ...` and `UNLINK key ...`
pub fn del(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| Ok(count_changes(&args[1..], |key| db.delete(key)).into()))
}

/// `EXISTS key ...` and `TOUCH key ...`
pub fn exists(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(args[1..].iter().filter_map(|key| db.record(key)).count().into()))
}

pub fn type_name(db: Reader, key: &[u8]) -> &'static str {
    db.record(key).map_or("none", |record| record.value_type().name())
}

/// `TYPE key`
pub fn type_of(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(Frame::status(type_name(db, &args[1]))))
}

/// What a command does if its destination exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfPresent {
    Replace,
    Keep,
}

/// `RENAME key newkey` and `RENAMENX key newkey`
pub fn rename(args: &[Bytes], if_present: IfPresent) -> Parsed<impl Update> {
    let from = &args[1];
    let to = &args[2];
    Ok(move |db: &mut Writer| {
        let record = db.read().record(from).cloned().ok_or(NO_SUCH_KEY)?;
        let moves =
            from != to && (if_present == IfPresent::Replace || db.read().record(to).is_none());
        if moves {
            // Only a longer name takes more memory.
            if to.len() > from.len() {
                db.check_new_key(to)?;
            }
            db.store.delete(from, db.now_ms, Event::generic("rename_from"));
            db.store.set_copy(to, &record, Event::generic("rename_to"));
        }
        Ok(match if_present {
            IfPresent::Replace => Frame::OK,
            IfPresent::Keep => moves.into(),
        })
    })
}

/// A key in any database.
struct Destination<'a> {
    database: usize,
    key: &'a [u8],
    if_present: IfPresent,
}

impl Destination<'_> {
    /// Returns the record of `source`, if it exists and may take this place.
    fn admit(&self, db: &Writer, source: &[u8]) -> Parsed<Option<Record>> {
        ensure!(self.database != db.store.selected_index() || self.key != source, SAME_OBJECT);
        let is_free = self.if_present == IfPresent::Replace
            || db.store.database(self.database).get(self.key, db.now_ms).is_none();
        Ok(if is_free { db.read().record(source).cloned() } else { None })
    }

    fn set(&self, db: &mut Writer, record: &Record, event: &'static str) {
        let selected = db.store.select(self.database);
        db.store.set_copy(self.key, record, Event::generic(event));
        db.store.select(selected);
    }
}

/// `COPY source destination [DB destination-db] [REPLACE]`
pub fn copy(args: &[Bytes]) -> Parsed<impl Update> {
    let mut database = None;
    let mut if_present = IfPresent::Keep;
    let mut options = Options(&args[3..]);
    while let Some(option) = options.keyword() {
        match &*option {
            "REPLACE" => if_present = IfPresent::Replace,
            "DB" => database = Some(database_index(options.value()?)?),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(move |db: &mut Writer| {
        let database = database.unwrap_or(db.store.selected_index());
        let destination = Destination { database, key: &args[2], if_present };
        let Some(record) = destination.admit(db, &args[1])? else { return Ok(false.into()) };
        destination.set(db, &record, "copy_to");
        Ok(true.into())
    })
}

/// `MOVE key db`
pub fn move_to(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let database = database_index(&args[2])?;
    let destination = Destination { database, key, if_present: IfPresent::Keep };
    Ok(move |db: &mut Writer| {
        let Some(record) = destination.admit(db, key)? else { return Ok(false.into()) };
        db.store.delete(key, db.now_ms, Event::generic("move_from"));
        destination.set(db, &record, "move_to");
        Ok(true.into())
    })
}
