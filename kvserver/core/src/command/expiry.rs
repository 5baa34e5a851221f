//! Times of expiry: their arguments, and the commands that set and read those of keys.

use super::prelude::*;

/// How a command states a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Unit {
    ms: i64,
    is_relative: bool,
}

pub const EX: Unit = Unit { ms: 1000, is_relative: true };
pub const PX: Unit = Unit { ms: 1, is_relative: true };
pub const EXAT: Unit = Unit { ms: 1000, is_relative: false };
pub const PXAT: Unit = Unit { ms: 1, is_relative: false };

impl Unit {
    pub fn named(keyword: &str) -> Option<Unit> {
        [("EX", EX), ("PX", PX), ("EXAT", EXAT), ("PXAT", PXAT)]
            .into_iter()
            .find_map(|(name, unit)| (name == keyword).then_some(unit))
    }

    /// Replies with an expiry, or -1. Seconds are rounded down after `rounding_ms` is added.
    pub fn reply(self, db: Reader, expiry_ms: Option<u64>, rounding_ms: u64) -> Frame {
        let Some(at_ms) = expiry_ms else { return Frame::Integer(-1) };
        let time_ms = if self.is_relative {
            at_ms.saturating_sub(db.now_ms)
        } else {
            db.store.to_unix_ms(at_ms)
        };
        if self.ms == 1 {
            time_ms.into()
        } else {
            (time_ms.saturating_add(rounding_ms) / 1000).into()
        }
    }
}

/// A time as the client gave it.
#[derive(Clone, Copy)]
pub struct Deadline<'a> {
    amount_ms: i64,
    is_relative: bool,
    /// For the error text.
    args: &'a [Bytes],
}

pub fn invalid_time(args: &[Bytes]) -> Frame {
    error!("ERR invalid expire time in '{}' command", name(args))
}

impl<'a> Deadline<'a> {
    /// Parses an amount from `min` on.
    pub fn parse(args: &'a [Bytes], amount: &[u8], unit: Unit, min: i64) -> Parsed<Self> {
        let amount_ms = integer(amount)?.checked_mul(unit.ms).filter(|amount_ms| *amount_ms >= min);
        let amount_ms = amount_ms.ok_or_else(|| invalid_time(args))?;
        Ok(Self { amount_ms, is_relative: unit.is_relative, args })
    }

    /// Returns log time in milliseconds. A time before the epoch is as past as the epoch.
    pub fn resolve(self, db: Reader) -> Parsed<u64> {
        let at_ms = match self.is_relative {
            true => self
                .amount_ms
                .checked_add_unsigned(db.now_ms)
                .ok_or_else(|| invalid_time(self.args))?,
            false => self.amount_ms.saturating_add(db.store.skew_ms()),
        };
        Ok(at_ms.max(0) as u64)
    }
}

/// Which expiry may be replaced. None counts as infinitely late.
#[derive(Clone, Copy, Default)]
pub struct Condition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Condition {
    pub fn parse(options: &[Bytes]) -> Parsed<Self> {
        let Self { mut nx, mut xx, mut gt, mut lt } = Self::default();
        for option in options {
            match &*keyword(option) {
                "NX" => nx = true,
                "XX" => xx = true,
                "GT" => gt = true,
                "LT" => lt = true,
                _ => return Err(error!("ERR Unsupported option {}", text(option))),
            }
        }
        ensure!(
            !(nx && (xx || gt || lt)),
            "ERR NX and XX, GT or LT options at the same time are not compatible"
        );
        ensure!(!(gt && lt), "ERR GT and LT options at the same time are not compatible");
        Ok(Self { nx, xx, gt, lt })
    }

    pub fn allows(self, new_ms: u64, current_ms: Option<u64>) -> bool {
        match current_ms {
            None => !self.xx && !self.gt,
            Some(current_ms) => {
                !self.nx && (!self.gt || new_ms > current_ms) && (!self.lt || new_ms < current_ms)
            }
        }
    }
}

/// Gives a key an expiry, or deletes it if that has passed.
pub fn expire_at(db: &mut Writer, key: &[u8], at_ms: u64) {
    if at_ms > db.now_ms { db.store.set_expiry(key, Some(at_ms)) } else { _ = db.delete(key) }
}

pub fn expire(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    let condition = Condition::parse(&args[3..])?;
    let deadline = Deadline::parse(args, &args[2], unit, i64::MIN)?;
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

pub fn persist(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let expires = db.read().record(&args[1]).and_then(Record::expires_at_ms).is_some();
        if expires {
            db.store.set_expiry(&args[1], None);
        }
        Ok(expires.into())
    })
}

pub fn ttl(args: &[Bytes], unit: Unit) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(record) = db.record(&args[1]) else { return Ok(Frame::Integer(-2)) };
        Ok(unit.reply(db, record.expires_at_ms(), 500))
    })
}
