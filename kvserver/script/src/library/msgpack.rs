//! The library `cmsgpack`: MessagePack, with the choices and error texts of Redis.

use mlua::{Either, ExternalResult, IntoLua, MultiValue, Result, Table, Value};
use rmp::{Marker, encode};

use super::{NESTING_MAX, RESULTS_MAX};
use crate::native::{Call, Context, Element, VALUE_STEPS, as_number, canonical, raise};

/// Deeper tables become nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    context.define(table, "pack", pack)?;
    context.define(table, "unpack", |call| unpack(call, Portion::ALL))?;
    context.define(table, "unpack_one", |call| {
        unpack(call, Portion { limit: 1, offset: call.integer_or(2, 0)? })
    })?;
    context.define(table, "unpack_limit", |call| {
        unpack(call, Portion { limit: call.integer(2)?, offset: call.integer_or(3, 0)? })
    })
}

/// `cmsgpack.pack(value...)`.
fn pack(call: &Call) -> Result<Value> {
    call.require(call.count() > 0, 0, "MessagePack pack needs input.")?;
    let mut out = Vec::with_capacity(128);
    for position in 1..=call.count() {
        pack_value(call, call.value(position), 0, &mut out)?;
    }
    call.string(out)
}

fn pack_value(context: &Context, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    context.charge_bytes(out.len(), 1)?;
    if let Some(number) = as_number(value) {
        return pack_number(number, out);
    }
    match value {
        Value::Boolean(truth) => encode::write_bool(out, *truth).into_lua_err(),
        Value::String(string) => {
            let bytes = string.as_bytes();
            encode::write_str_len(out, bytes.len() as u32).into_lua_err()?;
            context.append(out, &bytes)
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => pack_table(context, table, depth + 1, out),
        _ => encode::write_nil(out).into_lua_err(),
    }
}

/// Uses the first of integer, float and double that is exact.
fn pack_number(number: f64, out: &mut Vec<u8>) -> Result<()> {
    let integer = number as i64;
    let float = number as f32;
    // The conversion saturates, so 2^63 would compare as exact.
    if integer != i64::MAX && integer as f64 == number {
        encode::write_sint(out, integer).into_lua_err()?;
        Ok(())
    } else if f64::from(float) == number {
        encode::write_f32(out, float).into_lua_err()
    } else {
        encode::write_f64(out, canonical(number)).into_lua_err()
    }
}

/// A table is an array if its keys are exactly 1 to n, also for n = 0.
fn pack_table(context: &Context, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let mut pairs = context.pairs(table)?.peekable();
    if context.shared.dialect.has_shortcuts()
        && matches!(pairs.peek(), Some(Ok((Value::String(_), _))))
    {
        return pack_map(context, pairs, depth, out);
    }
    let mut count = 0;
    let mut index_max = 0f64;
    let mut has_other_keys = false;
    for pair in pairs {
        let (key, _) = pair?;
        match as_number(&key) {
            Some(index) if index >= 1.0 && index.fract() == 0.0 => index_max = index_max.max(index),
            _ => has_other_keys = true,
        }
        count += 1;
    }
    if !has_other_keys && index_max == f64::from(count) {
        encode::write_array_len(out, count).into_lua_err()?;
        for item in table.sequence_values() {
            pack_value(context, &item?, depth, out)?;
        }
    } else {
        encode::write_map_len(out, count).into_lua_err()?;
        for pair in context.pairs(table)? {
            let (key, value) = pair?;
            pack_value(context, &key, depth, out)?;
            pack_value(context, &value, depth, out)?;
        }
    }
    Ok(())
}

/// Needs one pass: it inserts the header when it has the count.
fn pack_map(
    context: &Context,
    pairs: impl Iterator<Item = Result<(Value, Value)>>,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<()> {
    let start = out.len();
    let mut count = 0;
    for pair in pairs {
        let (key, value) = pair?;
        pack_value(context, &key, depth, out)?;
        pack_value(context, &value, depth, out)?;
        count += 1;
    }
    let end = out.len();
    encode::write_map_len(out, count).into_lua_err()?;
    let header_bytes = out.len() - end;
    out[start..].rotate_right(header_bytes);
    Ok(())
}

/// Up to `limit` values from the byte at `offset`, as the script gave them.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Portion {
    limit: i64,
    offset: i64,
}

impl Portion {
    /// As in Redis, `unpack_limit` with these arguments also reads everything.
    const ALL: Portion = Portion { limit: 0, offset: 0 };
}

/// Unless it reads [`Portion::ALL`], the first result is the next offset, or -1 at the end.
fn unpack(call: &Call, portion: Portion) -> Result<MultiValue> {
    let Portion { limit, offset } = portion;
    let text = call.bytes(1)?;
    if limit < 0 || offset < 0 {
        return raise(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        ));
    }
    let Some(rest) = text.get(offset as usize..) else {
        return raise(format_args!(
            "Start offset {offset} greater than input length {}.",
            text.len()
        ));
    };
    let reads_all = portion == Portion::ALL;
    let mut reader = Reader { context: call.context, rest };
    let mut values = MultiValue::new();
    while !reader.rest.is_empty() && (reads_all || values.len() < limit as usize) {
        if values.len() == RESULTS_MAX {
            return raise(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit \
                 instead.)",
            );
        }
        values.push_back(reader.value(0)?.into_lua(call.lua)?);
    }
    if !reads_all {
        let next =
            if reader.rest.is_empty() { -1 } else { (text.len() - reader.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

struct Reader<'a> {
    context: Context<'a>,
    rest: &'a [u8],
}

/// A complete scalar, or a header with the number of bytes, elements or pairs that follow.
enum Item {
    Scalar(Value),
    String(u64),
    Array(u64),
    Map(u64),
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        match self.rest.split_off(..length as usize) {
            Some(bytes) => Ok(bytes),
            None => raise("Missing bytes in input."),
        }
    }

    /// Reads a big-endian integer of `length` bytes.
    fn unsigned(&mut self, length: u64) -> Result<u64> {
        Ok(self.take(length)?.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)))
    }

    fn item(&mut self) -> Result<Item> {
        self.context.charge(VALUE_STEPS)?;
        let number = |number: f64| Item::Scalar(Value::Number(canonical(number)));
        Ok(match Marker::from_u8(self.unsigned(1)? as u8) {
            Marker::Null => Item::Scalar(Value::Nil),
            Marker::True => Item::Scalar(Value::Boolean(true)),
            Marker::False => Item::Scalar(Value::Boolean(false)),
            Marker::FixPos(small) => number(small.into()),
            Marker::FixNeg(small) => number(small.into()),
            Marker::U8 => number(self.unsigned(1)? as f64),
            Marker::U16 => number(self.unsigned(2)? as f64),
            Marker::U32 => number(self.unsigned(4)? as f64),
            Marker::I8 => number((self.unsigned(1)? as i8).into()),
            Marker::I16 => number((self.unsigned(2)? as i16).into()),
            Marker::I32 => number((self.unsigned(4)? as i32).into()),
            // Redis reads both as signed.
            Marker::U64 | Marker::I64 => number(self.unsigned(8)? as i64 as f64),
            Marker::F32 => number(f32::from_bits(self.unsigned(4)? as u32).into()),
            Marker::F64 => number(f64::from_bits(self.unsigned(8)?)),
            Marker::FixStr(length) => Item::String(length.into()),
            Marker::Str8 => Item::String(self.unsigned(1)?),
            Marker::Str16 => Item::String(self.unsigned(2)?),
            Marker::Str32 => Item::String(self.unsigned(4)?),
            Marker::FixArray(count) => Item::Array(count.into()),
            Marker::Array16 => Item::Array(self.unsigned(2)?),
            Marker::Array32 => Item::Array(self.unsigned(4)?),
            Marker::FixMap(count) => Item::Map(count.into()),
            Marker::Map16 => Item::Map(self.unsigned(2)?),
            Marker::Map32 => Item::Map(self.unsigned(4)?),
            _ => return raise("Bad data format in input."),
        })
    }

    fn value(&mut self, depth: i64) -> Result<Element<'a>> {
        match self.item()? {
            Item::Scalar(value) => Ok(Either::Right(value)),
            Item::String(length) => {
                let bytes = self.take(length)?;
                self.context.element(bytes)
            }
            Item::Array(_) | Item::Map(_) if depth == NESTING_MAX => {
                raise("stack overflow (too many nested data structures)")
            }
            Item::Array(count) => self.array(count, depth + 1).map(Value::Table).map(Either::Right),
            Item::Map(count) => self.map(count, depth + 1).map(Value::Table).map(Either::Right),
        }
    }

    fn array(&mut self, count: u64, depth: i64) -> Result<Table> {
        let table = self.context.lua.create_table()?;
        for index in 1..=count {
            table.raw_set(Value::Number(index as f64), self.value(depth)?)?;
        }
        Ok(table)
    }

    fn map(&mut self, count: u64, depth: i64) -> Result<Table> {
        let table = self.context.lua.create_table()?;
        for _ in 0..count {
            let key = self.value(depth)?;
            let value = self.value(depth)?;
            match key {
                Either::Right(Value::Nil) => return raise("table index is nil"),
                Either::Right(Value::Number(number)) if number.is_nan() => {
                    return raise("table index is NaN");
                }
                // The order of the result would depend on addresses.
                Either::Right(Value::Table(_)) => return raise("table index is a table"),
                key => table.raw_set(key, value)?,
            }
        }
        Ok(table)
    }
}
