//! The 80-bit numbers of `INCRBYFLOAT` and `AROP`, in software: ARM must reply as Redis on x86.

use rustc_apfloat::ieee::{Double, X87DoubleExtended};
use rustc_apfloat::{Float, FloatConvert, Round, Status};

use crate::command::prelude::*;

/// The size of Redis's buffer for such a number.
const TEXT_BYTES_MAX: usize = 5 * 1024;
/// Bounds the parser's work. No text that fits the buffer is in range with a larger exponent.
const DECIMAL_EXPONENT_MAX: u16 = 11_999;
/// Redis prints 17 decimals.
const SCALE: u128 = 10_u128.pow(17);

// The format: a sign, 15 bits of exponent, and a mantissa whose first bit is before the point.
const MANTISSA_BITS: i32 = 64;
const EXPONENT_MASK: u128 = 0x7fff;
const EXPONENT_BIAS: i32 = 16383;

/// A digit below `SCALE` can be shifted by this much within a `u128`.
const SHIFT_BITS_MAX: i32 = 32;

/// `AROP` prints this many digits. They are rounded from more, because the library truncates.
const SIGNIFICANT_DIGITS: usize = 17;
const EXACT_DIGITS: usize = 36;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub struct LongDouble(X87DoubleExtended);

impl From<i64> for LongDouble {
    fn from(number: i64) -> Self {
        Self(X87DoubleExtended::from_i128(number.into()).value)
    }
}

impl From<f64> for LongDouble {
    fn from(number: f64) -> Self {
        Self(Double::from_bits(number.to_bits().into()).convert(&mut false).value)
    }
}

impl LongDouble {
    pub fn parse(bytes: &[u8]) -> Parsed<Self> {
        ensure!(bytes.len() < TEXT_BYTES_MAX, NOT_A_FLOAT);
        let text = core::str::from_utf8(bytes).map_err(|_| NOT_A_FLOAT)?;
        let is_decimal =
            text.parse::<f64>().is_ok() && text.contains(|sign: char| sign.is_ascii_digit());
        // Infinity and hexadecimal numbers are parsed as a double first.
        let text = if is_decimal { text } else { &double(bytes)?.to_string() };
        if let Some((_, exponent)) = text.split_once(['e', 'E']) {
            let exponent: i16 = exponent.parse().map_err(|_| NOT_A_FLOAT)?;
            ensure!(exponent.unsigned_abs() <= DECIMAL_EXPONENT_MAX, NOT_A_FLOAT);
        }
        let parsed = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven)
            .map_err(|_| NOT_A_FLOAT)?;
        // Rounding is fine, but not to zero or to infinity.
        ensure!(parsed.status == Status::OK || parsed.value.is_finite_non_zero(), NOT_A_FLOAT);
        Ok(Self(parsed.value))
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    pub fn zero() -> Self {
        Self(X87DoubleExtended::ZERO)
    }

    /// Returns the lowest and the highest finite number.
    pub fn limits() -> (Self, Self) {
        (Self(-X87DoubleExtended::largest()), Self(X87DoubleExtended::largest()))
    }

    pub fn plus(self, other: Self) -> Self {
        Self((self.0 + other.0).value)
    }

    pub fn minus(self, other: Self) -> Self {
        Self((self.0 - other.0).value)
    }

    pub fn min(self, other: Self) -> Self {
        if other.0 < self.0 { other } else { self }
    }

    pub fn max(self, other: Self) -> Self {
        if other.0 > self.0 { other } else { self }
    }

    /// Rounds towards zero; `None` if that does not fit.
    pub fn truncated(self) -> Option<i64> {
        let integer = self.0.to_i128_r(128, Round::TowardZero, &mut false);
        integer.value.try_into().ok()
    }

    /// Formats as C's `%.17Lg`.
    pub fn to_significant_digits(self) -> String {
        let sign = if self.0.is_negative() { "-" } else { "" };
        let Some((digits, exponent)) = self.rounded_digits() else {
            return match () {
                () if self.0.is_nan() => "nan".into(),
                () if self.0.is_zero() => format!("{sign}0"),
                () => format!("{sign}inf"),
            };
        };
        let with_point = |whole_digits: usize| match digits.split_at_checked(whole_digits) {
            Some((_, "")) | None => format!("{sign}{digits:0<whole_digits$}"),
            Some((whole, fraction)) => format!("{sign}{whole}.{fraction}"),
        };
        match exponent {
            -4..0 => format!("{sign}0.{}{digits}", "0".repeat((-1 - exponent) as usize)),
            0..17 => with_point(exponent as usize + 1),
            _ => format!("{}e{exponent:+03}", with_point(1)),
        }
    }

    /// Returns the digits without trailing zeros, and the exponent of the first. `None` for zero
    /// and what is not finite.
    fn rounded_digits(self) -> Option<(String, i32)> {
        // The width 0 selects the form `1.25E+3`.
        let text = format!("{:width$.EXACT_DIGITS$}", self.0.abs(), width = 0);
        let (mantissa, exponent) = text.split_once('E').filter(|_| self.0.is_finite_non_zero())?;
        let exact: u128 = format!("{:0<EXACT_DIGITS$}", mantissa.replace('.', "")).parse().ok()?;
        let unit = 10_u128.pow((EXACT_DIGITS - SIGNIFICANT_DIGITS) as u32);
        let odd = exact / unit % 2;
        let digits = ((exact + unit / 2 - 1 + odd) / unit).to_string();
        let carry = i32::from(digits.len() > SIGNIFICANT_DIGITS);
        Some((digits.trim_end_matches('0').into(), exponent.parse::<i32>().ok()? + carry))
    }

    /// Returns the text of the sum.
    pub fn add(self, other: Self) -> Parsed<String> {
        let sum = self.plus(other);
        ensure!(sum.is_finite(), "ERR increment would produce NaN or Infinity");
        Ok(sum.text())
    }

    /// Formats a finite number, without an exponent and without trailing zeros.
    pub fn text(self) -> String {
        let digits = scaled_digits(self.0);
        let is_zero = digits.iter().all(|digit| *digit == 0);
        let sign = if self.0.is_negative() && !is_zero { "-" } else { "" };
        let whole: String = digits[1..].iter().rev().map(|digit| format!("{digit:017}")).collect();
        let text = format!("{sign}{:0>1}.{:017}", whole.trim_start_matches('0'), digits[0]);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

/// Returns the magnitude in digits to the base `SCALE`, lowest first. The first has the decimals.
fn scaled_digits(number: X87DoubleExtended) -> Vec<u128> {
    // The magnitude is `mantissa * 2^exponent`.
    let bits = number.to_bits();
    let mantissa = u128::from(bits as u64);
    let exponent =
        ((bits >> MANTISSA_BITS) & EXPONENT_MASK) as i32 - EXPONENT_BIAS - (MANTISSA_BITS - 1);

    // A negative exponent divides. The product has fewer than 127 bits, so that shift leaves 0.
    let scaled = shift_rounded(mantissa * SCALE, exponent.clamp(-127, 0).unsigned_abs());
    let mut digits = vec![scaled % SCALE, scaled / SCALE % SCALE, scaled / SCALE / SCALE];

    // A positive one multiplies.
    for done in (0..exponent).step_by(SHIFT_BITS_MAX as usize) {
        let shift = (exponent - done).min(SHIFT_BITS_MAX);
        let mut carry = 0;
        for digit in &mut digits {
            let product = (*digit << shift) + carry;
            *digit = product % SCALE;
            carry = product / SCALE;
        }
        digits.push(carry);
    }
    digits
}

/// Divides by a power of two, and rounds to the nearest, ties to even.
fn shift_rounded(number: u128, bits: u32) -> u128 {
    if bits == 0 {
        return number;
    }
    let below_half = (1 << (bits - 1)) - 1;
    let odd = (number >> bits) & 1;
    (number + below_half + odd) >> bits
}
