//! `INCREX`: adds to a counter within bounds, and sets its expiry.

use crate::command::data_types::long_double::LongDouble;
use crate::command::keyspace::expiry::{Deadline, Unit};
use crate::command::prelude::*;

/// An integer or a decimal number, as `INCREX` uses it.
trait Number: Copy + PartialOrd {
    /// How an error ends that is about an argument of this type.
    const MALFORMED: &str;
    const EVENT: &str;

    fn zero() -> Self;
    fn limits() -> (Self, Self);
    fn of_argument(text: &[u8]) -> Option<Self>;
    fn of_value(text: &[u8]) -> Parsed<Self>;
    /// Returns `None` if the sum is beyond the limits.
    fn checked_sum(self, step: Self) -> Option<Self>;
    fn distance_from(self, old: Self) -> Parsed<Self>;
    fn to_text(self) -> String;
    fn to_reply(self, protocol: Protocol) -> Frame;
}

impl Number for i64 {
    const MALFORMED: &str = "is not an integer or out of range";
    const EVENT: &str = "incrby";

    fn zero() -> Self {
        0
    }

    fn limits() -> (Self, Self) {
        (Self::MIN, Self::MAX)
    }

    fn of_argument(text: &[u8]) -> Option<Self> {
        parse_integer(text)
    }

    fn of_value(text: &[u8]) -> Parsed<Self> {
        integer(text)
    }

    fn checked_sum(self, step: Self) -> Option<Self> {
        self.checked_add(step)
    }

    fn distance_from(self, old: Self) -> Parsed<Self> {
        self.checked_sub(old).ok_or(Frame::error("ERR applied increment would overflow"))
    }

    fn to_text(self) -> String {
        self.to_string()
    }

    fn to_reply(self, _: Protocol) -> Frame {
        self.into()
    }
}

impl Number for LongDouble {
    const MALFORMED: &str = "is not a valid float";
    const EVENT: &str = "incrbyfloat";

    fn zero() -> Self {
        LongDouble::zero()
    }

    fn limits() -> (Self, Self) {
        LongDouble::limits()
    }

    fn of_argument(text: &[u8]) -> Option<Self> {
        Self::parse(text).ok()
    }

    fn of_value(text: &[u8]) -> Parsed<Self> {
        let value = Self::parse(text)?;
        ensure!(value.is_finite(), "ERR value cannot be Infinity");
        Ok(value)
    }

    fn checked_sum(self, step: Self) -> Option<Self> {
        Some(self.plus(step)).filter(|sum| sum.is_finite())
    }

    fn distance_from(self, old: Self) -> Parsed<Self> {
        let distance = self.minus(old);
        ensure!(distance.is_finite(), "ERR applied increment would be Infinity");
        Ok(distance)
    }

    fn to_text(self) -> String {
        self.text()
    }

    fn to_reply(self, protocol: Protocol) -> Frame {
        let text = self.text();
        match (protocol, text.parse()) {
            (Protocol::Resp3, Ok(double)) => Frame::Double(double),
            _ => text.into(),
        }
    }
}

fn parse_number<N: Number>(name: &str, text: &[u8]) -> Parsed<N> {
    N::of_argument(text).ok_or_else(|| error!("ERR {name} {}", N::MALFORMED))
}

#[derive(Clone, Copy)]
enum Step {
    Integer(i64),
    Decimal(LongDouble),
}

/// The options as they are given. The type of the step decides how the bounds are parsed.
#[derive(Default)]
struct Increx<'a> {
    step: Option<Step>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// `SATURATE`: a result beyond a bound becomes that bound, instead of being dropped.
    saturates: bool,
    time: Option<(Unit, &'a [u8])>,
    /// `ENX`: the time applies only to a key without an expiry.
    keeps_expiry: bool,
    /// `PERSIST`
    removes_expiry: bool,
}

impl<'a> Increx<'a> {
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let mut parsed = Self::default();
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            let has_expiry_option = parsed.time.is_some() || parsed.removes_expiry;
            match &*option {
                "BYINT" if parsed.step.is_none() => {
                    parsed.step = Some(Step::Integer(parse_number("Increment", options.value()?)?));
                }
                "BYFLOAT" if parsed.step.is_none() => {
                    let step: LongDouble = parse_number("Increment", options.value()?)?;
                    ensure!(step.is_finite(), "ERR BYFLOAT increment cannot be Infinity");
                    parsed.step = Some(Step::Decimal(step));
                }
                "LBOUND" if parsed.lower.is_none() => parsed.lower = Some(options.value()?),
                "UBOUND" if parsed.upper.is_none() => parsed.upper = Some(options.value()?),
                "SATURATE" if !parsed.saturates => parsed.saturates = true,
                "ENX" if !parsed.keeps_expiry && !parsed.removes_expiry => {
                    parsed.keeps_expiry = true;
                }
                "PERSIST" if !has_expiry_option && !parsed.keeps_expiry => {
                    parsed.removes_expiry = true;
                }
                unit if !has_expiry_option => {
                    parsed.time = Some((Unit::named(unit).ok_or(SYNTAX_ERROR)?, options.value()?));
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(parsed)
    }

    fn run<N: Number>(&self, db: &mut Writer, args: &'a [Bytes], step: N) -> Outcome {
        let (min, max) = N::limits();
        let lower = self.lower.map_or(Ok(min), |bound| parse_number("LBOUND", bound))?;
        let upper = self.upper.map_or(Ok(max), |bound| parse_number("UBOUND", bound))?;
        ensure!(lower <= upper, "ERR LBOUND can't be greater than UBOUND");
        ensure!(self.time.is_some() || !self.keeps_expiry, "ERR ENX flag requires an expiration");
        let resolve = |(unit, amount)| Deadline::parse(args, amount, unit, 1..)?.resolve(db.read());
        let at_ms = self.time.map(resolve).transpose()?;

        let key = &args[1];
        let protocol = db.protocol;
        let current = db.read().string(key)?;
        let old = current.map_or(Ok(N::zero()), |record| N::of_value(record.value_slice()))?;
        let new = match old.checked_sum(step) {
            Some(sum) if (lower..=upper).contains(&sum) => sum,
            _ if !self.saturates => {
                return Ok(array![old.to_reply(protocol), N::zero().to_reply(protocol)]);
            }
            Some(sum) if sum < lower => lower,
            None if step < N::zero() => lower,
            _ => upper,
        };
        let applied = new.distance_from(old)?;
        let old_ms = current.and_then(Record::expires_at_ms);
        let at_ms = at_ms.filter(|_| !self.keeps_expiry || old_ms.is_none());
        if at_ms.is_some_and(|at_ms| at_ms <= db.now_ms) {
            db.delete(key);
        } else {
            let expiry_ms = at_ms.or(old_ms).filter(|_| !self.removes_expiry);
            db.store.set_string(key, new.to_text().as_bytes(), expiry_ms, Event::string(N::EVENT));
            if at_ms.is_some() {
                db.store.notify(key, Event::generic("expire"));
            } else if expiry_ms != old_ms {
                db.store.notify(key, Event::generic("persist"));
            }
        }
        Ok(array![new.to_reply(protocol), applied.to_reply(protocol)])
    }
}

/// `INCREX key [BYINT step|BYFLOAT step] [LBOUND min] [UBOUND max] [SATURATE]
/// [EX seconds|PX ms|EXAT time|PXAT time-ms|PERSIST] [ENX]`
pub fn increx(args: &[Bytes]) -> Parsed<impl Update> {
    let options = Increx::parse(&args[2..])?;
    Ok(move |db: &mut Writer| match options.step.unwrap_or(Step::Integer(1)) {
        Step::Integer(step) => options.run(db, args, step),
        Step::Decimal(step) => options.run(db, args, step),
    })
}
