//! The 80-bit numbers of `INCRBYFLOAT`, in software: ARM must reply what Redis replies on x86.

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float, Round, Status};

use super::prelude::*;

const TEXT_BYTES_MAX: usize = 5 * 1024;
/// Redis prints 17 decimals.
const SCALE: u128 = 10_u128.pow(17);

#[derive(Clone, Copy)]
pub struct LongDouble(X87DoubleExtended);

impl LongDouble {
    pub fn parse(bytes: &[u8]) -> Parsed<Self> {
        let text = core::str::from_utf8(bytes)
            .ok()
            .filter(|text| text.len() < TEXT_BYTES_MAX)
            .ok_or(NOT_A_FLOAT)?;
        let is_decimal =
            text.parse::<f64>().is_ok() && text.contains(|sign: char| sign.is_ascii_digit());
        // Infinity and hexadecimal numbers take the way of a double.
        let text = if is_decimal { text } else { &double(bytes)?.to_string() };
        let exponent =
            text.split_once(['e', 'E']).map_or(Ok(0), |(_, exponent)| exponent.parse::<i16>());
        ensure!(exponent.is_ok_and(|exponent| exponent.unsigned_abs() < 12_000), NOT_A_FLOAT);
        let parsed = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven)
            .map_err(|_| NOT_A_FLOAT)?;
        ensure!(parsed.status == Status::OK || parsed.value.is_finite_non_zero(), NOT_A_FLOAT);
        Ok(Self(parsed.value))
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Returns the sum without an exponent and without trailing zeros.
    pub fn add(self, other: Self) -> Parsed<String> {
        let sum = (self.0 + other.0).value;
        ensure!(sum.is_finite(), "ERR increment would produce NaN or Infinity");
        let bits = sum.to_bits();
        let mantissa = u128::from(bits as u64);
        let exponent = (bits >> 64 & 0x7fff) as i32 - 16383 - 63;
        // Digits to the base SCALE, lowest first. The first holds the decimals.
        let scaled = shift_rounded(mantissa * SCALE, exponent.clamp(-127, 0).unsigned_abs());
        let mut digits = vec![scaled % SCALE, scaled / SCALE % SCALE, scaled / SCALE / SCALE];
        for done in (0..exponent).step_by(32) {
            let mut carry = 0;
            for digit in &mut digits {
                let product = (*digit << (exponent - done).min(32)) + carry;
                (*digit, carry) = (product % SCALE, product / SCALE);
            }
            digits.push(carry);
        }
        let whole: String = digits[1..].iter().rev().map(|digit| format!("{digit:017}")).collect();
        let sign = if sum.is_negative() && scaled != 0 { "-" } else { "" };
        let text = format!("{sign}{:0>1}.{:017}", whole.trim_start_matches('0'), digits[0]);
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

/// Divides by a power of two, and rounds to the nearest, ties to even.
fn shift_rounded(number: u128, bits: u32) -> u128 {
    if bits == 0 { number } else { (number + (1 << (bits - 1)) - 1 + (number >> bits & 1)) >> bits }
}
