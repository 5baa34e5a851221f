//! The library `bit`: operations on 32-bit integers.

use mlua::{Result, Table};

use crate::native::{Call, Context, canonical};

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    let unary = |name, operation: fn(i32) -> i32| {
        context.define(table, name, move |call| bits(call, 1).map(operation))
    };
    let shift = |name, operation: fn(i32, u32) -> i32| {
        context.define(table, name, move |call| {
            Ok(operation(bits(call, 1)?, bits(call, 2)? as u32 & 31))
        })
    };
    let fold = |name, operation: fn(i32, i32) -> i32| {
        context.define(table, name, move |call| {
            (2..=call.count())
                .try_fold(bits(call, 1)?, |result, at| Ok(operation(result, bits(call, at)?)))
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
    context.define(table, "tohex", |call| {
        let (value, width) = (bits(call, 1)?, if call.count() < 2 { 8 } else { bits(call, 2)? });
        let digits = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        call.string(&digits[8 - width.unsigned_abs().min(8) as usize..])
    })
}

/// Adding 2^52 + 2^51 rounds the number and moves it to the low bits of the mantissa.
fn bits(call: &Call, position: usize) -> Result<i32> {
    Ok(canonical(call.number(position)? + (3u64 << 51) as f64).to_bits() as i32)
}
