//! Times of expiry: their arguments, and the commands that set and read those of keys.

use core::ops::RangeBounds;

use crate::command::prelude::*;

/// The reply in place of an expiry for a key or a field that does not exist.
pub const ABSENT: Frame = Frame::Integer(-2);
pub const NO_EXPIRY: Frame = Frame::Integer(-1);

/// How a command states a time. The constants have the names of the options of `SET`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Unit {
    ms: u16,
    /// It counts from now, and not from the Unix epoch.
    is_relative: bool,
}

pub const EX: Unit = Unit { ms: 1000, is_relative: true };
pub const PX: Unit = Unit { ms: 1, is_relative: true };
pub const EXAT: Unit = Unit { ms: 1000, is_relative: false };
pub const PXAT: Unit = Unit { ms: 1, is_relative: false };

/// How a reply rounds to seconds. Redis does it differently for keys and for fields.
#[derive(Clone, Copy)]
pub enum Rounding {
    Nearest,
    Up,
}

impl Unit {
    pub fn named(keyword: &str) -> Option<Unit> {
        match keyword {
            "EX" => Some(EX),
            "PX" => Some(PX),
            "EXAT" => Some(EXAT),
            "PXAT" => Some(PXAT),
            _ => None,
        }
    }

    /// Replies with an expiry, which is given in log time.
    pub fn reply(self, db: Reader, expiry_ms: Option<u64>, rounding: Rounding) -> Frame {
        let Some(at_ms) = expiry_ms else { return NO_EXPIRY };
        let time_ms = if self.is_relative {
            at_ms.saturating_sub(db.now_ms)
        } else {
            db.store.to_unix_ms(at_ms)
        };
        let unit_ms = u64::from(self.ms);
        let added_ms = match rounding {
            Rounding::Nearest => unit_ms / 2,
            Rounding::Up => unit_ms - 1,
        };
        (time_ms.saturating_add(added_ms) / unit_ms).into()
    }
}

pub fn invalid_time(args: &[Bytes]) -> Frame {
    error!("ERR invalid expire time in '{}' command", name(args))
}

/// A time as the client gave it. Only the log entry can tell which log time that is.
#[derive(Clone, Copy)]
pub struct Deadline<'a> {
    amount_ms: i64,
    is_relative: bool,
    /// The command, for the error text.
    args: &'a [Bytes],
}

impl<'a> Deadline<'a> {
    /// Parses `amount`, an argument of the command `args`.
    pub fn parse(
        args: &'a [Bytes],
        amount: &[u8],
        unit: Unit,
        allowed_ms: impl RangeBounds<i64>,
    ) -> Parsed<Self> {
        match integer(amount)?.checked_mul(unit.ms.into()) {
            Some(amount_ms) if allowed_ms.contains(&amount_ms) => {
                Ok(Self { amount_ms, is_relative: unit.is_relative, args })
            }
            _ => Err(invalid_time(args)),
        }
    }

    /// Returns log time in milliseconds. A time before the epoch is as past as the epoch.
    pub fn resolve(self, db: Reader) -> Parsed<u64> {
        let at_ms = if self.is_relative {
            let sum = self.amount_ms.checked_add_unsigned(db.now_ms);
            sum.ok_or_else(|| invalid_time(self.args))?
        } else {
            self.amount_ms.saturating_add(db.store.skew_ms())
        };
        Ok(at_ms.max(0) as u64)
    }
}

/// Which expiry may be replaced. The lack of one counts as infinitely late.
#[derive(Clone, Copy, Default)]
pub struct Condition {
    /// `NX`
    only_first: bool,
    /// `XX`
    only_existing: bool,
    /// `GT`
    only_later: bool,
    /// `LT`
    only_earlier: bool,
}

impl Condition {
    pub fn parse(options: &[Bytes]) -> Parsed<Self> {
        let mut condition = Self::default();
        for option in options {
            match &*keyword(option) {
                "NX" => condition.only_first = true,
                "XX" => condition.only_existing = true,
                "GT" => condition.only_later = true,
                "LT" => condition.only_earlier = true,
                _ => return Err(error!("ERR Unsupported option {}", text(option))),
            }
        }
        let Self { only_first, only_existing, only_later, only_earlier } = condition;
        ensure!(
            !(only_first && (only_existing || only_later || only_earlier)),
            "ERR NX and XX, GT or LT options at the same time are not compatible"
        );
        ensure!(
            !(only_later && only_earlier),
            "ERR GT and LT options at the same time are not compatible"
        );
        Ok(condition)
    }

    pub fn allows(self, new_ms: u64, current_ms: Option<u64>) -> bool {
        match current_ms {
            None => !self.only_existing && !self.only_later,
            Some(_) if self.only_first => false,
            Some(current_ms) if self.only_later => new_ms > current_ms,
            Some(current_ms) if self.only_earlier => new_ms < current_ms,
            Some(_) => true,
        }
    }
}

/// Gives a key an expiry, or deletes it if that has passed.
pub fn expire_at(db: &mut Writer, key: &[u8], at_ms: u64) {
    if at_ms > db.now_ms {
        db.store.set_expiry(key, Some(at_ms));
    } else {
        db.delete(key);
    }
}

/// Returns whether the key had an expiry.
pub fn remove_expiry(db: &mut Writer, key: &[u8]) -> bool {
    let expires = db.read().record(key).and_then(Record::expires_at_ms).is_some();
    if expires {
        db.store.set_expiry(key, None);
    }
    expires
}

/// `EXPIRE key seconds [NX|XX|GT|LT]`, and likewise in the other units
pub fn expire(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    let condition = Condition::parse(&args[3..])?;
    let deadline = Deadline::parse(args, &args[2], unit, ..)?;
    Ok(move |db: &mut Writer| {
        let at_ms = deadline.resolve(db.read())?;
        let record = db.read().record(&args[1]);
        let applies = record.is_some_and(|record| condition.allows(at_ms, record.expires_at_ms()));
        if applies {
            expire_at(db, &args[1], at_ms);
        }
        Ok(applies.into())
    })
}

/// `PERSIST key`
pub fn persist(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| Ok(remove_expiry(db, &args[1]).into()))
}

/// `TTL key`, `PTTL key`, `EXPIRETIME key` and `PEXPIRETIME key`
pub fn ttl(args: &[Bytes], unit: Unit) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(record) = db.record(&args[1]) else { return Ok(ABSENT) };
        Ok(unit.reply(db, record.expires_at_ms(), Rounding::Nearest))
    })
}
