//! The library `bit`: operations on 32-bit integers.

use mlua::{Result, Table, Value};

use crate::native::{Call, Context, canonical};

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    let unary = |name, operation: fn(i32) -> i32| {
        let quick = move |[x]: [f64; 1]| operation(to_bits(x));
        context.define_numeric(table, name, quick, move |call| bits(call, 1).map(operation))
    };
    let shift = |name, operation: fn(i32, u32) -> i32| {
        let shift = move |value, count: i32| operation(value, count as u32 % i32::BITS);
        let quick = move |[x, y]: [f64; 2]| shift(to_bits(x), to_bits(y));
        context.define_numeric(table, name, quick, move |call| {
            Ok(shift(bits(call, 1)?, bits(call, 2)?))
        })
    };
    let fold = |name, operation: fn(i32, i32) -> i32| {
        let quick = move |[x, y]: [f64; 2]| operation(to_bits(x), to_bits(y));
        context.define_numeric(table, name, quick, move |call| {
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

fn bits(call: &Call, position: usize) -> Result<i32> {
    call.number(position).map(to_bits)
}

/// Returns the lowest 32 bits of a number, as LuaBitOp computes them.
fn to_bits(number: f64) -> i32 {
    // Adding it rounds a number and moves it to the low bits of the mantissa.
    const BIAS: f64 = ((1u64 << 52) + (1 << 51)) as f64;
    canonical(number + BIAS).to_bits() as i32
}
