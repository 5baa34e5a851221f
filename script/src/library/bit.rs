//! The library `bit`: operations on 32-bit integers.

use mlua::{Result, Table, Value};

use crate::native::{Call, Context, canonical};

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    let unary = |name, operation: fn(i32) -> i32| {
        context.define(table, name, move |call| bits(call, 1).map(operation))
    };
    let shift = |name, operation: fn(i32, u32) -> i32| {
        context.define(table, name, move |call| {
            let value = bits(call, 1)?;
            let count = bits(call, 2)? as u32 % i32::BITS;
            Ok(operation(value, count))
        })
    };
    let fold = |name, operation: fn(i32, i32) -> i32| {
        context.define(table, name, move |call| {
            let mut result = bits(call, 1)?;
            for position in 2..=call.count() {
                result = operation(result, bits(call, position)?);
            }
            Ok(result)
        })
    };
    unary("tobit", |x| x)?;
    unary("bnot", |x| !x)?;
    unary("bswap", i32::swap_bytes)?;
    shift("lshift", |x, by| x << by)?;
    shift("rshift", |x, by| (x as u32 >> by) as i32)?;
    shift("arshift", |x, by| x >> by)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    fold("band", |x, y| x & y)?;
    fold("bor", |x, y| x | y)?;
    fold("bxor", |x, y| x ^ y)?;
    context.define(table, "tohex", to_hex)
}

/// `bit.tohex(value [, width])`. A negative width selects upper case.
fn to_hex(call: &Call) -> Result<Value> {
    const DIGITS_MAX: usize = 8;
    let value = bits(call, 1)?;
    let width = if call.count() < 2 { DIGITS_MAX as i32 } else { bits(call, 2)? };
    let digits = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let count = (width.unsigned_abs() as usize).min(DIGITS_MAX);
    call.string(&digits[DIGITS_MAX - count..])
}

/// Returns the lowest 32 bits of an argument, as LuaBitOp computes them.
fn bits(call: &Call, position: usize) -> Result<i32> {
    // Adding it rounds a number and moves it to the low bits of the mantissa.
    const BIAS: f64 = ((1u64 << 52) + (1 << 51)) as f64;
    Ok(canonical(call.number(position)? + BIAS).to_bits() as i32)
}
