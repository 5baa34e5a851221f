//! The library `cjson` and its settings, which last until the end of the run.

use std::ops::RangeInclusive;

use mlua::{Result, Table, Value};

use super::{NESTING_MAX, json_decode, json_encode};
use crate::native::{Call, Context};
use crate::one_line;

const INT_MAX: i64 = i32::MAX as i64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    Null,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    pub(super) sparse_convert: Switch,
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) encode_depth: i64,
    pub(super) decode_depth: i64,
    pub(super) precision: i64,
    pub(super) encode_invalid: Switch,
    pub(super) decode_invalid: Switch,
    keep_buffer: Switch,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: NESTING_MAX,
            decode_depth: NESTING_MAX,
            precision: 14,
            encode_invalid: Switch::Off,
            decode_invalid: Switch::On,
            keep_buffer: Switch::On,
        }
    }
}

type Field<T> = fn(&mut JsonSettings) -> &mut T;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    context.define(table, "encode", json_encode::encode)?;
    context.define(table, "decode", json_decode::decode)?;
    let number = |name, max, field: Field<i64>| {
        context.define(table, name, move |call| set_number(call, 1, 1..=max, field))
    };
    let switch = |name, has_null, field: Field<Switch>| {
        context.define(table, name, move |call| set_switch(call, has_null, field))
    };
    number("encode_max_depth", INT_MAX, |json| &mut json.encode_depth)?;
    number("decode_max_depth", INT_MAX, |json| &mut json.decode_depth)?;
    number("encode_number_precision", 14, |json| &mut json.precision)?;
    switch("encode_keep_buffer", false, |json| &mut json.keep_buffer)?;
    switch("encode_invalid_numbers", true, |json| &mut json.encode_invalid)?;
    switch("decode_invalid_numbers", false, |json| &mut json.decode_invalid)?;
    context.define(table, "encode_sparse_array", |call| {
        Ok((
            set_switch(call, false, |json| &mut json.sparse_convert)?,
            set_number(call, 2, 0..=INT_MAX, |json| &mut json.sparse_ratio)?,
            set_number(call, 3, 0..=INT_MAX, |json| &mut json.sparse_safe)?,
        ))
    })
}

fn set_number(
    call: &Call,
    position: usize,
    range: RangeInclusive<i64>,
    field: Field<i64>,
) -> Result<i64> {
    let current = *field(&mut call.state().json);
    let value = call.integer_or(position, current)?;
    call.require(
        range.contains(&value),
        1,
        format_args!("expected integer between {} and {}", range.start(), range.end()),
    )?;
    *field(&mut call.state().json) = value;
    Ok(value)
}

fn set_switch(call: &Call, has_null: bool, field: Field<Switch>) -> Result<Value> {
    let value = match call.value(1) {
        Value::Nil => *field(&mut call.state().json),
        Value::Boolean(false) => Switch::Off,
        Value::Boolean(true) => Switch::On,
        _ => match &*call.bytes(1)? {
            b"off" => Switch::Off,
            b"on" => Switch::On,
            b"null" if has_null => Switch::Null,
            other => return call.bad(1, format_args!("invalid option '{}'", one_line(other))),
        },
    };
    *field(&mut call.state().json) = value;
    if value == Switch::Null {
        call.string("null")
    } else {
        Ok(Value::Boolean(value == Switch::On))
    }
}
