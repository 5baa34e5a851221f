//! The library `cmsgpack`.

use mlua::{ExternalResult, MultiValue, Result, Table, Value};
use rmp::{Marker, encode};

use super::{NESTING_MAX, RESULTS_MAX};
use crate::native::{Call, Context, VALUE_STEPS, as_number, canonical, fail};

/// Deeper tables become nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    context.define(table, "pack", |call| {
        call.require(call.count() > 0, 0, "MessagePack pack needs input.")?;
        let mut out = Vec::new();
        (1..=call.count())
            .try_for_each(|position| pack(call, call.value(position), 0, &mut out))?;
        call.string(out)
    })?;
    context.define(table, "unpack", |call| unpack(call, 0, 0))?;
    context.define(table, "unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    context.define(table, "unpack_limit", |call| {
        unpack(call, call.integer(2)?, call.integer_or(3, 0)?)
    })
}

fn pack(context: &Context, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    context.grow(out.len(), 1)?;
    match (value, as_number(value)) {
        (_, Some(number)) if number < i64::MAX as f64 && number as i64 as f64 == number => {
            encode::write_sint(out, number as i64).map(drop).into_lua_err()
        }
        (_, Some(number)) if f64::from(number as f32) == number => {
            encode::write_f32(out, number as f32).into_lua_err()
        }
        (_, Some(number)) => encode::write_f64(out, canonical(number)).into_lua_err(),
        (Value::Boolean(truth), _) => encode::write_bool(out, *truth).into_lua_err(),
        (Value::String(string), _) => {
            let bytes = string.as_bytes();
            encode::write_str_len(out, bytes.len() as u32).into_lua_err()?;
            context.append(out, &bytes)
        }
        (Value::Table(table), _) if depth < PACK_DEPTH_MAX => {
            pack_table(context, table, depth + 1, out)
        }
        _ => encode::write_nil(out).into_lua_err(),
    }
}

fn pack_table(context: &Context, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let (mut count, mut index_max) = (0, 0f64);
    for pair in context.pairs(table)? {
        let index = as_number(&pair?.0).filter(|index| *index >= 1.0 && index.fract() == 0.0);
        (count, index_max) = (count + 1, index_max.max(index.unwrap_or(f64::INFINITY)));
    }
    if index_max == f64::from(count) {
        encode::write_array_len(out, count).into_lua_err()?;
        return table.sequence_values().try_for_each(|item| pack(context, &item?, depth, out));
    }
    encode::write_map_len(out, count).into_lua_err()?;
    context.pairs(table)?.try_for_each(|pair| {
        let (key, value) = pair?;
        pack(context, &key, depth, out)?;
        pack(context, &value, depth, out)
    })
}

/// Unless `limit` and `offset` are both 0, the first result is the next offset, or -1 at the end.
fn unpack(call: &Call, limit: i64, offset: i64) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    if limit < 0 || offset < 0 {
        return fail(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        ));
    }
    let Some(rest) = text.get(offset as usize..) else {
        return fail(format_args!(
            "Start offset {offset} greater than input length {}.",
            text.len()
        ));
    };
    let reads_all = limit == 0 && offset == 0;
    let (mut reader, mut values) = (Reader { context: **call, rest }, MultiValue::new());
    while !reader.rest.is_empty() && (reads_all || values.len() < limit as usize) {
        if values.len() == RESULTS_MAX {
            return fail(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit \
                 instead.)",
            );
        }
        values.push_back(reader.value(0)?);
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

enum Item {
    Scalar(Value),
    String(u64),
    Array(u64),
    Map(u64),
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..length as usize).map_or_else(|| fail("Missing bytes in input."), Ok)
    }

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
            _ => return fail("Bad data format in input."),
        })
    }

    fn value(&mut self, depth: i64) -> Result<Value> {
        let (count, has_keys) = match self.item()? {
            Item::Scalar(value) => return Ok(value),
            Item::String(length) => {
                return self.take(length).and_then(|bytes| self.context.string(bytes));
            }
            _ if depth == NESTING_MAX => {
                return fail("stack overflow (too many nested data structures)");
            }
            Item::Array(count) => (count, false),
            Item::Map(count) => (count, true),
        };
        let table = self.context.lua.create_table()?;
        for index in 1..=count {
            let key = if has_keys { self.value(depth + 1)? } else { Value::Number(index as f64) };
            let value = self.value(depth + 1)?;
            match key {
                Value::Nil => return fail("table index is nil"),
                Value::Number(number) if number.is_nan() => return fail("table index is NaN"),
                // The order of the result would depend on addresses.
                Value::Table(_) => return fail("table index is a table"),
                key => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}
