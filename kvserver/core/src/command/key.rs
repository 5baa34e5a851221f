//! The commands of keys of any type, and of databases.

use super::collection::Scan;
use super::prelude::*;

const SAME_OBJECT: Frame = Frame::error("ERR source and destination objects are the same");

pub fn del(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| Ok(args[1..].iter().filter(|key| db.delete(key)).count().into()))
}

pub fn exists(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(args[1..].iter().filter_map(|key| db.record(key)).count().into()))
}

fn type_name(db: Reader, key: &[u8]) -> &'static str {
    db.record(key).map_or("none", |record| record.value_type().name())
}

pub fn type_of(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(Frame::status(type_name(db, &args[1]))))
}

/// Returns how many expired records a search may have to skip.
pub fn skipped_max(db: Reader) -> usize {
    if db.database.next_expiry_ms().is_some_and(|at_ms| at_ms <= db.now_ms) {
        db.database.expiring_len()
    } else {
        0
    }
}

fn page(db: Reader, scan: &Scan) -> (u64, Frame) {
    let records = db.database.stored_len();
    // Matching can take the product of the lengths of pattern and key.
    let record_cost = 1 + db.database.bytes() as usize / records.max(1) / 256;
    let pattern_bytes = scan.pattern.map_or(0, <[u8]>::len);
    let cost = scan.count.min(records).saturating_mul(1 + pattern_bytes * record_cost);
    offload_if(cost >= LONG_COST || pattern_bytes > 64, || {
        let page = db.database.scan(scan.cursor, scan.count, scan.pattern, db.now_ms);
        let has_type =
            |key: &&Bytes| scan.type_name.is_none_or(|wanted| is(wanted, type_name(db, key)));
        (page.cursor, Frame::bulks(page.keys.iter().filter(has_type)))
    })
}

pub fn scan(args: &[Bytes]) -> Parsed<impl Query> {
    let scan = Scan::parse(&args[1..], None)?;
    Ok(move |db: Reader| {
        db.store.work.add_elements(scan.count.min(db.database.stored_len()));
        let (cursor, keys) = page(db, &scan);
        Ok(array![cursor.to_string(), keys])
    })
}

pub fn keys(args: &[Bytes]) -> Parsed<impl Query> {
    let scan = Scan { count: usize::MAX, pattern: Some(&args[1]), ..Scan::default() };
    Ok(move |db: Reader| Ok(page(db, &scan).1))
}

pub fn dbsize(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        Ok(offload_if(skipped_max(db) >= LONG_COST, || db.database.len(db.now_ms)).into())
    })
}

pub fn randomkey(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        // Members of an earlier release choose by the time.
        let seed = if db.store.has_types() { db.random.0 } else { db.now_ms };
        Ok(offload_if(skipped_max(db) >= LONG_COST, || db.database.random_key(seed, db.now_ms))
            .into())
    })
}

pub fn rename(args: &[Bytes], if_absent: bool) -> Parsed<impl Update> {
    let (from, to) = (&args[1], &args[2]);
    Ok(move |db: &mut Writer| {
        let record = db.read().record(from).cloned().ok_or(NO_SUCH_KEY)?;
        let moves = from != to && !(if_absent && db.read().record(to).is_some());
        if moves {
            if to.len() > from.len() {
                db.check_new_key(to)?;
            }
            db.store.delete(from, db.now_ms, Event::generic("rename_from"));
            db.store.set_copy(to, &record, Event::generic("rename_to"));
        }
        Ok(if if_absent { moves.into() } else { Frame::OK })
    })
}

/// Returns the record of `from`, if it may take the place of `to` in that database.
fn source(
    db: &Writer,
    from: &[u8],
    (database, to): (usize, &[u8]),
    replaces: bool,
) -> Parsed<Option<Record>> {
    ensure!((database, to) != (db.store.selected_index(), from), SAME_OBJECT);
    let is_free = replaces || db.store.database(database).get(to, db.now_ms).is_none();
    Ok(db.read().record(from).filter(|_| is_free).cloned())
}

fn place(
    db: &mut Writer,
    record: &Record,
    (database, key): (usize, &[u8]),
    event: &'static str,
) -> Outcome {
    let selected = db.store.select(database);
    db.store.set_copy(key, record, Event::generic(event));
    db.store.select(selected);
    Ok(true.into())
}

pub fn copy(args: &[Bytes]) -> Parsed<impl Update> {
    let (mut database, mut replaces, mut options) = (None, false, Options(&args[3..]));
    while let Some(option) = options.keyword() {
        match &*option {
            "REPLACE" => replaces = true,
            "DB" => database = Some(database_index(options.value()?)?),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(move |db: &mut Writer| {
        let target = (database.unwrap_or(db.store.selected_index()), &*args[2]);
        source(db, &args[1], target, replaces)?
            .map_or(Ok(false.into()), |record| place(db, &record, target, "copy_to"))
    })
}

pub fn move_to(args: &[Bytes]) -> Parsed<impl Update> {
    let target = (database_index(&args[2])?, &*args[1]);
    Ok(move |db: &mut Writer| {
        let Some(record) = source(db, &args[1], target, false)? else { return Ok(false.into()) };
        db.store.delete(&args[1], db.now_ms, Event::generic("move_from"));
        place(db, &record, target, "move_to")
    })
}

/// `SELECT` within a transaction or a script.
pub fn select(args: &[Bytes]) -> Parsed<impl Update> {
    let index = database_index(&args[1])?;
    Ok(move |db: &mut Writer| {
        db.store.select(index);
        Ok(Frame::OK)
    })
}

pub fn swapdb(args: &[Bytes]) -> Parsed<impl Update> {
    for (index, which) in args[1..].iter().zip(["first", "second"]) {
        ensure!(
            parse_integer(index).is_some_and(|index| i32::try_from(index).is_ok()),
            "ERR invalid {which} DB index"
        );
    }
    let (first, second) = (database_index(&args[1])?, database_index(&args[2])?);
    Ok(move |db: &mut Writer| {
        if first != second {
            db.store.swap(first, second);
        }
        Ok(Frame::OK)
    })
}

pub fn flush(args: &[Bytes], all: bool) -> Parsed<impl Update> {
    let mut options = Options(&args[1..]);
    _ = options.flag("ASYNC") || options.flag("SYNC");
    options.end()?;
    Ok(move |db: &mut Writer| {
        if all {
            db.store.clear()
        } else {
            db.store.clear_selected()
        }
        Ok(Frame::OK)
    })
}
