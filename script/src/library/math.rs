//! Replaces the functions of `math` whose results depend on the C library or the processor.

use mlua::{Result, Table};

use crate::native::{Call, Context, canonical, fail};

/// The generator of POSIX's `lrand48`, so that `math.randomseed` gives Redis's sequences.
#[derive(Debug, Default)]
pub(crate) struct Random(u64);

impl Random {
    /// Mixes the seed, because consecutive states give similar first numbers.
    pub fn new(seed: u64) -> Self {
        Self((seed ^ seed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16)
    }

    fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        ((self.0 >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX)
    }
}

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    let unary = |name, function: fn(f64) -> f64| {
        context.define(table, name, move |call| Ok(canonical(function(call.number(1)?))))
    };
    let binary = |name, function: fn(f64, f64) -> f64| {
        context.define(table, name, move |call| {
            Ok(canonical(function(call.number(1)?, call.number(2)?)))
        })
    };
    unary("acos", libm::acos)?;
    unary("asin", libm::asin)?;
    unary("atan", libm::atan)?;
    unary("cos", libm::cos)?;
    unary("cosh", libm::cosh)?;
    unary("exp", libm::exp)?;
    unary("log", libm::log)?;
    unary("log10", libm::log10)?;
    unary("sin", libm::sin)?;
    unary("sinh", libm::sinh)?;
    unary("sqrt", libm::sqrt)?;
    unary("tan", libm::tan)?;
    unary("tanh", libm::tanh)?;
    binary("atan2", libm::atan2)?;
    binary("fmod", libm::fmod)?;
    binary("mod", libm::fmod)?;
    binary("pow", libm::pow)?;
    binary("ldexp", |fraction, exponent| libm::ldexp(fraction, exponent as i32))?;
    context.define(table, "random", random)?;
    context.define(table, "randomseed", |call| {
        call.integer(1)
            .map(|seed| call.state().random = Random(u64::from(seed as u32) << 16 | 0x330e))
    })
}

fn random(call: &Call) -> Result<f64> {
    let fraction = call.state().random.fraction();
    let (low, high) = match call.count() {
        0 => return Ok(fraction),
        1 => (1.0, call.integer(1)? as f64),
        2 => (call.integer(1)? as f64, call.integer(2)? as f64),
        _ => return fail("wrong number of arguments"),
    };
    call.require(low <= high, call.count(), "interval is empty")?;
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
