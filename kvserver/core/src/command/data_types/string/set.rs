//! `SET`, and the commands that share its options.

use super::compare::Comparison;
use crate::command::keyspace::expiry::{self, Deadline, Unit};
use crate::command::keyspace::version;
use crate::command::prelude::*;

const SET_KEYWORDS: [&str; 8] = ["NX", "XX", "GET", "KEEPTTL", "IFEQ", "IFNE", "IFDEQ", "IFDNE"];
/// How many of them are known below feature level 6.
const EARLIER_SET_KEYWORDS: usize = 5;

/// What happens to the key's expiry.
#[derive(Clone, Copy, Default)]
enum Expiry<'a> {
    /// `SET` removes it, and `GETEX` keeps it.
    #[default]
    Unstated,
    /// `KEEPTTL`
    Keep,
    /// `PERSIST`
    Remove,
    /// The amount is parsed later: Redis reports a wrong option first.
    At { unit: Unit, amount: &'a [u8] },
}

/// The options of `SET` and its relatives.
#[derive(Clone, Copy, Default)]
pub struct SetOptions<'a> {
    /// `XX` or `NX`: whether the key must exist.
    exists: Option<bool>,
    /// Such as `IFEQ old`, with its operand.
    comparison: Option<(Comparison, &'a [u8])>,
    /// A comparison is followed by another condition, which Redis allows.
    adds_to_comparison: bool,
    /// `VER`: the version that the key must have if it exists.
    version: Option<u64>,
    expiry: Expiry<'a>,
    /// As in `EX 1 EX 2`, where the last one counts.
    repeats_time: bool,
    /// `GET`
    replies_old_value: bool,
    /// `WITHVERSION`
    replies_version: bool,
}

impl<'a> SetOptions<'a> {
    /// Parses a time such as `EX seconds`, and the keywords in `known`.
    pub fn parse(args: &'a [Bytes], known: &[&str]) -> Parsed<Self> {
        let mut set = Self::default();
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            if let Some(unit) = Unit::named(&option) {
                set.add_time(unit, options.value()?)?;
                continue;
            }
            ensure!(known.contains(&&*option), SYNTAX_ERROR);
            let has_time = set.has_time();
            set.adds_to_comparison |=
                set.comparison.is_some() && matches!(&*option, "NX" | "XX" | "IFEQ");
            match &*option {
                "NX" if set.exists != Some(true) => set.exists = Some(false),
                "XX" if set.exists != Some(false) => set.exists = Some(true),
                "KEEPTTL" if !has_time => set.expiry = Expiry::Keep,
                "PERSIST" if !has_time => set.expiry = Expiry::Remove,
                "GET" => set.replies_old_value = true,
                "WITHVERSION" => set.replies_version = true,
                "VER" => set.version = Some(version::parse(options.value()?)?),
                other => set.add_comparison(other, options.value()?)?,
            }
        }
        Ok(set)
    }

    fn add_comparison(&mut self, option: &str, operand: &'a [u8]) -> Parsed<()> {
        let comparison = Comparison::named(option).ok_or(SYNTAX_ERROR)?;
        let is_alone = self.comparison.is_none_or(|(earlier, _)| earlier == comparison);
        ensure!(is_alone && self.exists.is_none(), SYNTAX_ERROR);
        self.comparison = Some((comparison, operand));
        Ok(())
    }

    fn add_time(&mut self, unit: Unit, amount: &'a [u8]) -> Parsed<()> {
        match self.expiry {
            Expiry::Unstated => {}
            Expiry::At { unit: earlier, .. } if earlier == unit => self.repeats_time = true,
            _ => return Err(SYNTAX_ERROR),
        }
        self.expiry = Expiry::At { unit, amount };
        Ok(())
    }

    fn has_time(&self) -> bool {
        matches!(self.expiry, Expiry::At { .. })
    }

    /// Parses the amount of the time, which must be positive.
    pub fn deadline(&self, args: &'a [Bytes]) -> Parsed<Option<Deadline<'a>>> {
        let Expiry::At { unit, amount } = self.expiry else { return Ok(None) };
        Deadline::parse(args, amount, unit, 1..).map(Some)
    }

    /// Returns the expiry that the key of `args` will have once it is set.
    pub fn expiry_ms(&self, db: Reader, args: &'a [Bytes]) -> Parsed<Option<u64>> {
        // Members of an earlier release refuse it.
        ensure!(!self.repeats_time || db.store.has_types(), SYNTAX_ERROR);
        if let Expiry::Keep = self.expiry {
            return Ok(db.record(&args[1]).and_then(Record::expires_at_ms));
        }
        self.deadline(args)?.map(|deadline| deadline.resolve(db)).transpose()
    }

    /// Looks the key up only if an option needs it, and checks its type only if one reads it.
    fn current<'s>(&self, db: Reader<'s>, key: &[u8]) -> Parsed<Option<&'s Record>> {
        if self.replies_old_value || (self.comparison.is_some() && self.exists != Some(false)) {
            Ok(db.string(key)?)
        } else if self.version.is_some() || self.exists.is_some() {
            Ok(db.record(key))
        } else {
            Ok(None)
        }
    }

    /// Whether the conditions hold for what [`SetOptions::current`] has found.
    fn holds(&self, db: Reader, current: Option<&Record>) -> Parsed<bool> {
        if self.exists.is_some_and(|exists| exists != current.is_some()) {
            return Ok(false);
        }
        self.comparison.map_or(Ok(true), |(comparison, with)| comparison.holds(db, current, with))
    }

    /// Makes the command that sets the key of `args`.
    fn command(self, args: &'a [Bytes], value: &'a [u8]) -> Parsed<impl Update> {
        // Keeps a malformed time out of the log.
        self.deadline(args)?;
        let key = &args[1];
        Ok(move |db: &mut Writer| {
            let current = self.current(db.read(), key)?;
            let expiry_ms = self.expiry_ms(db.read(), args)?;
            if let Some(record) = current
                && let Some(version) = self.version
            {
                ensure!(record.version() == version, "ERR update version is stale");
            }
            let holds = self.holds(db.read(), current)?;
            let reply = if self.replies_old_value {
                current.map(Record::to_value).into()
            } else if !holds {
                Frame::Nil
            } else if self.replies_version {
                // The change below gets the next revision.
                (db.store.revision() + 1).into()
            } else {
                Frame::OK
            };
            if holds {
                db.store.set(key, value, expiry_ms);
                if self.has_time() {
                    db.store.notify(key, Event::generic("expire"));
                }
            }
            Ok(reply)
        })
    }
}

/// `SET key value [NX|XX|IFEQ old|IFNE old|IFDEQ digest|IFDNE digest] [GET]
/// [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]`
pub fn set(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    // A plain `SET` is the most frequent write, so it skips the options.
    let with_options = if args.len() > 3 {
        let is_current = level >= SAFEGUARDS;
        let known = if is_current { &SET_KEYWORDS } else { &SET_KEYWORDS[..EARLIER_SET_KEYWORDS] };
        let options = SetOptions::parse(&args[3..], known)?;
        ensure!(is_current || !options.adds_to_comparison, SYNTAX_ERROR);
        Some(options.command(args, &args[2])?)
    } else {
        None
    };
    Ok(move |db: &mut Writer| {
        if let Some(set) = with_options {
            return set(db);
        }
        db.store.set(&args[1], &args[2], None);
        Ok(Frame::OK)
    })
}

/// `MSETEX numkeys <key value> ... [NX|XX] [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]`
pub fn msetex(args: &[Bytes]) -> Parsed<impl Update> {
    let keys = parse_integer(&args[1]).filter(|keys| (1..=i32::MAX.into()).contains(keys));
    let keys = keys.ok_or(Frame::error("ERR invalid numkeys value"))? as usize;
    let (pairs, options) = args[2..]
        .split_at_checked(2 * keys)
        .ok_or(Frame::error("ERR wrong number of key-value pairs"))?;
    let (pairs, _) = pairs.as_chunks();
    let options = SetOptions::parse(options, &["NX", "XX", "KEEPTTL"])?;
    let deadline = options.deadline(args)?;
    Ok(move |db: &mut Writer| {
        let at_ms = deadline.map(|deadline| deadline.resolve(db.read())).transpose()?;
        if let Some(exists) = options.exists
            && pairs.iter().any(|[key, _]| db.read().record(key).is_some() != exists)
        {
            return Ok(false.into());
        }
        for [key, value] in pairs {
            if at_ms.is_some() {
                // Unlike `SET`, Redis publishes this event first.
                db.store.notify(key, Event::generic("expire"));
            }
            match options.expiry {
                Expiry::Keep => db.overwrite(key, "set", value),
                _ => db.store.set(key, value, at_ms),
            }
        }
        Ok(true.into())
    })
}

/// `EXSET key value [NX|XX] [VER version] [WITHVERSION] [EX seconds|...|KEEPTTL]`
pub fn exset(args: &[Bytes]) -> Parsed<impl Update> {
    let options = SetOptions::parse(&args[3..], &["NX", "XX", "KEEPTTL", "VER", "WITHVERSION"])?;
    options.command(args, &args[2])
}

/// `SETEX key seconds value` and `PSETEX key ms value`
pub fn setex(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    let expiry = Expiry::At { unit, amount: &args[2] };
    SetOptions { expiry, ..SetOptions::default() }.command(args, &args[3])
}

/// `GETSET key value`
pub fn getset(args: &[Bytes]) -> Parsed<impl Update> {
    SetOptions { replies_old_value: true, ..SetOptions::default() }.command(args, &args[2])
}

/// `GETEX key [EX seconds|PX ms|EXAT time|PXAT time-ms|PERSIST]`
pub fn getex(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let options = SetOptions::parse(&args[2..], &["PERSIST"])?;
    Ok(move |db: &mut Writer| {
        let Some(value) = db.read().string(key)?.map(Record::to_value) else {
            return Ok(Frame::Nil);
        };
        if let Some(deadline) = options.deadline(args)? {
            expiry::expire_at(db, key, deadline.resolve(db.read())?);
        } else if let Expiry::Remove = options.expiry {
            expiry::remove_expiry(db, key);
        }
        Ok(value.into())
    })
}
