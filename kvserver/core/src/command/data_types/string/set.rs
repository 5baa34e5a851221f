//! `SET`, and the commands that share its options.

use crate::command::keyspace::expiry::{self, Deadline, Unit};
use crate::command::keyspace::version;
use crate::command::prelude::*;

/// What must hold for the value to be set.
#[derive(Clone, Copy, Default)]
enum Condition<'a> {
    #[default]
    Always,
    /// `NX`
    Absent,
    /// `XX`
    Present,
    /// `IFEQ old`
    Equal(&'a [u8]),
}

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
    condition: Condition<'a>,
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
            match (&*option, set.condition) {
                ("NX", Condition::Always | Condition::Absent) => set.condition = Condition::Absent,
                ("XX", Condition::Always | Condition::Present) => {
                    set.condition = Condition::Present;
                }
                ("IFEQ", Condition::Always) => set.condition = Condition::Equal(options.value()?),
                ("KEEPTTL", _) if !has_time => set.expiry = Expiry::Keep,
                ("PERSIST", _) if !has_time => set.expiry = Expiry::Remove,
                ("GET", _) => set.replies_old_value = true,
                ("WITHVERSION", _) => set.replies_version = true,
                ("VER", _) => set.version = Some(version::parse(options.value()?)?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(set)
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
        if self.replies_old_value || matches!(self.condition, Condition::Equal(_)) {
            Ok(db.string(key)?)
        } else if self.version.is_some() || !matches!(self.condition, Condition::Always) {
            Ok(db.record(key))
        } else {
            Ok(None)
        }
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
            let holds = match self.condition {
                Condition::Always => true,
                Condition::Absent => current.is_none(),
                Condition::Present => current.is_some(),
                Condition::Equal(old) => current.map(Record::value_slice) == Some(old),
            };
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

/// `SET key value [NX|XX|IFEQ old] [GET] [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]`
pub fn set(args: &[Bytes]) -> Parsed<impl Update> {
    // A plain `SET` is the most frequent write, so it skips the options.
    let with_options = if args.len() > 3 {
        let options = SetOptions::parse(&args[3..], &["NX", "XX", "GET", "KEEPTTL", "IFEQ"])?;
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
