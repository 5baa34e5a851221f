//! The library `cjson` and its settings, which last until the end of the run.

use std::ops::RangeInclusive;

use mlua::{Result, Table, Value};

use super::{NESTING_MAX, json_decode, json_encode};
use crate::native::{Call, Context};
use crate::one_line;

/// A table whose metatable has this field is encoded as an array, also if it is empty.
pub(super) const ARRAY_MARK: &str = "__is_cjson_array";
const INT_MAX: i64 = i32::MAX as i64;
const PRECISION_MAX: i64 = 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`.
    Null,
}

const OFF_ON: &[Switch] = &[Switch::Off, Switch::On];
const OFF_ON_NULL: &[Switch] = &[Switch::Off, Switch::On, Switch::Null];

#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    /// Whether an excessively sparse array becomes an object instead of an error.
    pub(super) sparse_convert: Switch,
    /// An array is excessively sparse if its length is above this many times its elements, and
    /// above `sparse_safe`. With 0, none is.
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) encode_depth_max: i64,
    pub(super) decode_depth_max: i64,
    /// Significant digits.
    pub(super) precision: i64,
    /// For NaN and the infinities.
    pub(super) encode_invalid: Switch,
    /// For what `strtod` reads beyond JSON, such as `nan` and `0x10`.
    pub(super) decode_invalid: Switch,
    /// Whether a decoded array gets a metatable with [`ARRAY_MARK`].
    pub(super) mark_arrays: Switch,
    /// Has no effect, but scripts can read it.
    keep_buffer: Switch,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: NESTING_MAX,
            decode_depth_max: NESTING_MAX,
            precision: PRECISION_MAX,
            encode_invalid: Switch::Off,
            decode_invalid: Switch::On,
            mark_arrays: Switch::Off,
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
    let switch = |name, choices, field: Field<Switch>| {
        context.define(table, name, move |call| set_switch(call, choices, field))
    };
    number("encode_max_depth", INT_MAX, |json| &mut json.encode_depth_max)?;
    number("decode_max_depth", INT_MAX, |json| &mut json.decode_depth_max)?;
    number("encode_number_precision", PRECISION_MAX, |json| &mut json.precision)?;
    switch("encode_keep_buffer", OFF_ON, |json| &mut json.keep_buffer)?;
    switch("encode_invalid_numbers", OFF_ON_NULL, |json| &mut json.encode_invalid)?;
    switch("decode_invalid_numbers", OFF_ON, |json| &mut json.decode_invalid)?;
    if context.shared.dialect.follows_redis_8() {
        switch("decode_array_with_array_mt", OFF_ON, |json| &mut json.mark_arrays)?;
    }
    context.define(table, "encode_sparse_array", |call| {
        Ok((
            set_switch(call, OFF_ON, |json| &mut json.sparse_convert)?,
            set_number(call, 2, 0..=INT_MAX, |json| &mut json.sparse_ratio)?,
            set_number(call, 3, 0..=INT_MAX, |json| &mut json.sparse_safe)?,
        ))
    })
}

/// Changes a setting unless the argument is nil, and returns the setting.
fn set_number(
    call: &Call,
    position: usize,
    range: RangeInclusive<i64>,
    field: Field<i64>,
) -> Result<i64> {
    let current = *field(&mut call.state().json);
    let value = call.integer_or(position, current)?;
    // As in Redis, the message always names the first argument.
    call.require(
        range.contains(&value),
        1,
        format_args!("expected integer between {} and {}", range.start(), range.end()),
    )?;
    *field(&mut call.state().json) = value;
    Ok(value)
}

/// Changes a setting unless the first argument is nil, and returns the setting.
fn set_switch(call: &Call, choices: &[Switch], field: Field<Switch>) -> Result<Value> {
    let value = match call.value(1) {
        Value::Nil => *field(&mut call.state().json),
        Value::Boolean(false) => Switch::Off,
        Value::Boolean(true) => Switch::On,
        _ => match &*call.bytes(1)? {
            b"off" => Switch::Off,
            b"on" => Switch::On,
            b"null" if choices.contains(&Switch::Null) => Switch::Null,
            other => {
                return call.bad_argument(1, format_args!("invalid option '{}'", one_line(other)));
            }
        },
    };
    *field(&mut call.state().json) = value;
    if value == Switch::Null {
        call.string("null")
    } else {
        Ok(Value::Boolean(value == Switch::On))
    }
}
