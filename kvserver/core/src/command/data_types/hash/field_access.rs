//! `HGETDEL`, `HGETEX` and `HSETEX`: read or set fields, and change their lifetime with that.

use super::field_list::{
    REPEATED_LIST, parse_deadline, parse_fields, resolve, take_fields, unknown_argument,
};
use super::values_of;
use crate::command::keyspace::expiry::Unit;
use crate::command::prelude::*;
use crate::store::types::Hash;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Get,
    Set,
}

/// What happens to the expiry of the fields.
#[derive(Clone, Copy)]
enum Expiry {
    Keep,
    Remove,
    /// In log time.
    At(u64),
    /// The time has passed, so the fields are deleted.
    Passed,
}

/// The options of `HGETEX` and `HSETEX`, which may come in any order.
#[derive(Default)]
struct FieldOptions<'a> {
    /// For `HSETEX`, each with its value.
    fields: &'a [Bytes],
    expiry: Option<Expiry>,
    /// `FXX` or `FNX`: whether each of the fields must exist.
    fields_exist: Option<bool>,
    /// Valkey's `XX` or `NX`: whether the key must exist.
    key_exists: Option<bool>,
}

impl<'a> FieldOptions<'a> {
    fn parse(db: Reader, args: &'a [Bytes], command: Command) -> Parsed<Self> {
        let (words, timeless, timeless_expiry) = match command {
            Command::Get => (1, "PERSIST", Expiry::Remove),
            Command::Set => (2, "KEEPTTL", Expiry::Keep),
        };
        let mut parsed = Self::default();
        let mut options = Options(&args[2..]);
        while let Ok(option) = options.value() {
            let word = &*keyword(option);
            let unit = Unit::named(word);
            match word {
                "FIELDS" => {
                    ensure!(parsed.fields.is_empty(), REPEATED_LIST);
                    ensure!(!options.rest().is_empty(), wrong_arity(&name(args)));
                    parsed.fields =
                        take_fields(&mut options, words, "ERR invalid number of fields")?;
                }
                "FNX" | "FXX" if command == Command::Set => {
                    ensure!(
                        parsed.fields_exist.replace(word == "FXX").is_none(),
                        "ERR Only one of FXX or FNX arguments can be specified"
                    );
                }
                "NX" | "XX" if command == Command::Set => {
                    let exists = word == "XX";
                    ensure!(parsed.key_exists.replace(exists) != Some(!exists), SYNTAX_ERROR);
                }
                _ if unit.is_some() || word == timeless => {
                    ensure!(
                        parsed.expiry.is_none(),
                        "ERR Only one of EX, PX, EXAT, PXAT or {timeless} arguments can be \
                         specified"
                    );
                    parsed.expiry = Some(match unit {
                        Some(unit) => take_time(db, args, &mut options, unit)?,
                        None => timeless_expiry,
                    });
                }
                _ => return Err(unknown_argument(option)),
            }
        }
        ensure!(!parsed.fields.is_empty(), "ERR missing FIELDS argument");
        Ok(parsed)
    }
}

fn take_time(db: Reader, args: &[Bytes], options: &mut Options, unit: Unit) -> Parsed<Expiry> {
    let amount = options.value().map_err(|_| Frame::error("ERR missing expire time"))?;
    let at_ms = resolve(db, args, parse_deadline(args, amount, unit)?)?;
    Ok(if at_ms > db.now_ms { Expiry::At(at_ms) } else { Expiry::Passed })
}

/// Deletes fields, and replies with their values.
fn take_values(db: &mut Writer, key: &[u8], fields: &[Bytes]) -> Outcome {
    db.edit(key, "hdel", |hash: &mut Hash| {
        Frame::array(fields.iter().map(|field| {
            let value = Frame::from(hash.get(field));
            hash.remove(field);
            value
        }))
    })
}

/// `HGETDEL key FIELDS count field ...`
pub fn hgetdel(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        db.read().find::<Hash>(&args[1])?;
        let fields = parse_fields(&args[2..], db.store.level())?;
        take_values(db, &args[1], fields)
    })
}

/// `HGETEX key [EX seconds|PX ms|EXAT time|PXAT time-ms|PERSIST] FIELDS count field ...`
pub fn hgetex(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    Ok(move |db: &mut Writer| {
        let hash = db.read().get::<Hash>(key)?;
        let FieldOptions { fields, expiry, .. } =
            FieldOptions::parse(db.read(), args, Command::Get)?;
        let (event, expiry_ms) = match expiry.unwrap_or(Expiry::Keep) {
            Expiry::Keep => return values_of(&hash, fields),
            Expiry::Passed => return take_values(db, key, fields),
            Expiry::Remove => ("hpersist", None),
            Expiry::At(at_ms) => ("hexpire", Some(at_ms)),
        };
        let values = values_of(&hash, fields)?;
        // A copy that shares nodes with the stored hash would make the change copy them.
        drop(hash);
        db.edit(key, event, |hash: &mut Hash| {
            for field in fields {
                if expiry_ms.or(hash.expiry_ms(field)).is_some() {
                    hash.set_expiry(field, expiry_ms);
                }
            }
        })?;
        Ok(values)
    })
}

/// `HSETEX key [NX|XX] [FNX|FXX] [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]
/// FIELDS count <field value> ...`
pub fn hsetex(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    Ok(move |db: &mut Writer| {
        let options = FieldOptions::parse(db.read(), args, Command::Set)?;
        let expiry = options.expiry.unwrap_or(Expiry::Remove);
        let (pairs, _) = options.fields.as_chunks();
        let holds = db.edit(key, "hset", |hash: &mut Hash| {
            let holds = options.key_exists.is_none_or(|exists| exists == (hash.len() > 0))
                && options.fields_exist.is_none_or(|exist| {
                    pairs.iter().all(|[field, _]| hash.get(field).is_some() == exist)
                });
            if !holds {
                return false;
            }
            for [field, value] in pairs {
                let expiry_ms = match expiry {
                    Expiry::Keep => hash.expiry_ms(field),
                    Expiry::At(at_ms) => Some(at_ms),
                    Expiry::Remove | Expiry::Passed => None,
                };
                hash.set(field, value, expiry_ms);
            }
            true
        })?;
        match expiry {
            Expiry::At(_) if holds => db.store.notify(key, Event::of(Type::Hash, "hexpire")),
            Expiry::Passed if holds => db.edit(key, "hdel", |hash: &mut Hash| {
                for [field, _] in pairs {
                    hash.remove(field);
                }
            })?,
            _ => {}
        }
        Ok(holds.into())
    })
}
