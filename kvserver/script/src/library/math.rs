//! Replaces the functions of `math` whose results depend on the C library or the processor.

use mlua::{Result, Table};

use crate::native::{Call, Context, canonical, raise};

/// The generator of POSIX's `lrand48`, so that `math.randomseed` gives Redis's sequences.
#[derive(Debug, Default)]
pub(crate) struct Random {
    /// Has 48 bits.
    state: u64,
}

impl Random {
    const MULTIPLIER: u64 = 0x5_deec_e66d;
    const INCREMENT: u64 = 11;
    const STATE_MASK: u64 = (1 << 48) - 1;

    /// Mixes the seed, because consecutive states give similar first numbers.
    pub fn new(seed: u64) -> Self {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        Self { state: (seed ^ (seed >> 32)).wrapping_mul(GOLDEN_RATIO) >> 16 }
    }

    fn srand48(seed: u32) -> Self {
        Self { state: (u64::from(seed) << 16) | 0x330e }
    }

    /// Returns the upper 31 bits of the next state.
    fn lrand48(&mut self) -> u64 {
        let next = self.state.wrapping_mul(Self::MULTIPLIER).wrapping_add(Self::INCREMENT);
        self.state = next & Self::STATE_MASK;
        self.state >> 17
    }

    /// Returns a number from 0 to below 1, as Redis computes it.
    fn fraction(&mut self) -> f64 {
        const MAX: u64 = i32::MAX as u64;
        (self.lrand48() % MAX) as f64 / MAX as f64
    }
}

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    let unary = |name, function: fn(f64) -> f64| {
        let quick = move |[x]: [f64; 1]| canonical(function(x));
        context.define_numeric(table, name, quick, move |call| Ok(quick([call.number(1)?])))
    };
    let binary = |name, function: fn(f64, f64) -> f64| {
        let quick = move |[x, y]: [f64; 2]| canonical(function(x, y));
        context.define_numeric(table, name, quick, move |call| {
            Ok(quick([call.number(1)?, call.number(2)?]))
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
    context.define(table, "randomseed", random_seed)
}

fn random_seed(call: &Call) -> Result<()> {
    let seed = call.integer(1)? as u32;
    call.state().random = Random::srand48(seed);
    Ok(())
}

/// `math.random([[low,] high])`. As in Lua, a call that fails also advances the generator.
fn random(call: &Call) -> Result<f64> {
    let fraction = call.state().random.fraction();
    let (low, high) = match call.count() {
        0 => return Ok(fraction),
        1 => (1.0, call.integer(1)? as f64),
        2 => (call.integer(1)? as f64, call.integer(2)? as f64),
        _ => return raise("wrong number of arguments"),
    };
    call.require(low <= high, call.count(), "interval is empty")?;
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
