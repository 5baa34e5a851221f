//! `AROP`: reduces a range of an array to one number.

use core::ops::{BitAnd, BitOr, BitXor};

use super::index::Walk;
use crate::command::data_types::long_double::LongDouble;
use crate::command::prelude::*;
use crate::store::types::Array;

/// Parsing this many numbers may take too long for a fiber.
const LONG_VALUES: usize = 64;
/// A script is charged this many elements for a number that is computed in software.
const NUMBER_ELEMENTS: usize = 8;
/// The same for a number that [`is_costly`].
const COSTLY_NUMBER_ELEMENTS: usize = 4096;
/// Bounds the time of one command.
const COSTLY_NUMBERS_MAX: usize = 10_000;
/// Above the length of every double in decimal notation.
const CHEAP_NUMBER_BYTES_MAX: usize = 400;

#[derive(Clone, Copy)]
enum Operation<'a> {
    Numbers(fn(LongDouble, LongDouble) -> LongDouble),
    Bits(fn(i64, i64) -> i64),
    Match(&'a [u8]),
    Used,
}

impl<'a> Operation<'a> {
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let operation = match (&*keyword(&args[0]), &args[1..]) {
            ("MATCH", [value]) => return Ok(Self::Match(value)),
            ("MATCH", _) => return Err(Frame::error("ERR MATCH requires a value argument")),
            ("SUM", _) => Self::Numbers(LongDouble::plus),
            ("MIN", _) => Self::Numbers(LongDouble::min),
            ("MAX", _) => Self::Numbers(LongDouble::max),
            ("AND", _) => Self::Bits(i64::bitand),
            ("OR", _) => Self::Bits(i64::bitor),
            ("XOR", _) => Self::Bits(i64::bitxor),
            ("USED", _) => Self::Used,
            _ => return Err(Frame::error("ERR unknown operation")),
        };
        ensure!(args.len() == 1, wrong_arity("arop"));
        Ok(operation)
    }
}

/// `AROP key start end <SUM|MIN|MAX|AND|OR|XOR|MATCH value|USED>`. Arithmetic omits the values that
/// are no numbers.
pub fn arop(args: &[Bytes]) -> Parsed<impl Query> {
    let walk = Walk::parse(&args[2], &args[3])?;
    let operation = Operation::parse(&args[4..])?;
    Ok(move |db: Reader| {
        let array = db.get::<Array>(&args[1])?;
        let count = array.count(walk.indexes());
        let work = &db.store.work;
        let values = |elements_each: usize| {
            work.add_elements(count * elements_each);
            let values = walk.values(&array).map(|(_, value)| value);
            values.inspect(|value| work.add_bytes(value.len()))
        };
        let is_long = count >= LONG_VALUES;
        if matches!(operation, Operation::Numbers(_) | Operation::Bits(_)) {
            let costly = offload_if(is_long, || {
                walk.values(&array).filter(|(_, value)| is_costly(value)).count()
            });
            work.add_elements(count);
            ensure!(
                costly <= COSTLY_NUMBERS_MAX,
                "ERR {costly} numbers are very long or beyond a double; use a smaller range"
            );
            work.add_elements(costly * COSTLY_NUMBER_ELEMENTS);
        }
        Ok(match operation {
            Operation::Used => count.into(),
            Operation::Match(wanted) => values(1).filter(|value| *value == wanted).count().into(),
            Operation::Numbers(combine) => offload_if(is_long, || {
                let numbers = values(NUMBER_ELEMENTS).filter_map(number);
                numbers.reduce(combine).map(LongDouble::to_significant_digits).into()
            }),
            Operation::Bits(combine) => offload_if(is_long, || {
                let integers = values(NUMBER_ELEMENTS).filter_map(|it| number(it)?.truncated());
                integers.reduce(combine).into()
            }),
        })
    })
}

/// Whether it is a number such as `1e-4900`, which is parsed with thousands of digits.
fn is_costly(value: &[u8]) -> bool {
    let double = || core::str::from_utf8(value).ok()?.parse::<f64>().ok();
    if value.len() > CHEAP_NUMBER_BYTES_MAX {
        return double().is_some();
    }
    value.iter().any(|byte| matches!(byte, b'e' | b'E'))
        && double().is_some_and(|double| !double.is_normal())
}

fn number(value: &[u8]) -> Option<LongDouble> {
    let exact = parse_integer(value).map(LongDouble::from);
    exact
        .or_else(|| packed_double(value).map(LongDouble::from))
        .or_else(|| LongDouble::parse(value).ok())
}

/// Redis packs a double into a pointer if two bits are free, and if it prints as the same text
/// without an exponent. It then computes with that double, and not with a closer long double.
fn packed_double(value: &[u8]) -> Option<f64> {
    let text = core::str::from_utf8(value).ok()?;
    let (_, decimals) = text.split_once('.')?;
    let number: f64 = text.parse().ok()?;
    let has_no_exponent = decimals.len() < 7 || (1e-3..1e4).contains(&number.abs());
    (number.to_bits() & 0b11 == 0 && has_no_exponent && number.to_string() == text)
        .then_some(number)
}
