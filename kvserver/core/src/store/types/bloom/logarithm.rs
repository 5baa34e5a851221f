//! The logarithm from which the size of a layer follows.
//!
//! A filter keeps it in its header. That of the C library may differ between replicas, and that of
//! `libm` differs from Redis's in the last bit, even for 0.01. Integers give the nearest `f64` in
//! all but rare cases, and the same one everywhere.

/// Numbers here have this many bits after the point.
const FRACTION_BITS: i32 = 64;
const ONE: u128 = 1 << FRACTION_BITS;
const LN_2: u128 = 0xb172_17f7_d1cf_79ac;

/// Returns `-ln(rate)`, for a rate above 0 and below 1.
pub(super) fn negative_ln(rate: f64) -> f64 {
    // rate = fraction * 2^exponent, with a fraction from 1/2 to 1.
    let (fraction, exponent) = libm::frexp(rate);
    let fraction = libm::scalbn(fraction, FRACTION_BITS) as u128;
    // -ln(fraction) = 2 (z + z^3 / 3 + z^5 / 5 + ...), where z is at most 1/3.
    let z = (ONE - fraction) * ONE / (ONE + fraction);
    let powers = core::iter::successors(Some(z), |power| Some(power * (z * z / ONE) / ONE));
    let terms = powers.take_while(|power| *power > 0).zip((1..).step_by(2));
    let series: u128 = terms.map(|(power, divisor)| power / divisor).sum();
    let sum = 2 * series + LN_2 * u128::from(exponent.unsigned_abs());
    libm::scalbn(sum as f64, -FRACTION_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_rates_have_the_logarithm_of_the_c_library() {
        for rate in [0.25, 0.1, 0.05, 0.03, 0.02, 0.01, 0.001, 1e-4, 1e-5, 1e-6, 1e-9, 1e-310] {
            for layer_rate in (0..12).map(|layer| rate / f64::from(1 << layer)) {
                assert_eq!(negative_ln(layer_rate), -layer_rate.ln(), "{layer_rate}");
            }
        }
    }
}
