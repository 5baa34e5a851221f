//! Finds short decimal digits that read back as the same double, for `number.rs`.
//!
//! This is Grisu2 of Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with
//! Integers" (2010), which Redis uses. The standard library finds the shortest digits, and those
//! differ for about one double in a thousand. Scripts see the text, so it must never change.

/// The significands of 10^-348, 10^-340, ... 10^340, rounded to 64 bits.
#[rustfmt::skip]
const POWERS_OF_TEN: [u64; 87] = [
    0xfa8fd5a0081c0288, 0xbaaee17fa23ebf76, 0x8b16fb203055ac76, 0xcf42894a5dce35ea,
    0x9a6bb0aa55653b2d, 0xe61acf033d1a45df, 0xab70fe17c79ac6ca, 0xff77b1fcbebcdc4f,
    0xbe5691ef416bd60c, 0x8dd01fad907ffc3c, 0xd3515c2831559a83, 0x9d71ac8fada6c9b5,
    0xea9c227723ee8bcb, 0xaecc49914078536d, 0x823c12795db6ce57, 0xc21094364dfb5637,
    0x9096ea6f3848984f, 0xd77485cb25823ac7, 0xa086cfcd97bf97f4, 0xef340a98172aace5,
    0xb23867fb2a35b28e, 0x84c8d4dfd2c63f3b, 0xc5dd44271ad3cdba, 0x936b9fcebb25c996,
    0xdbac6c247d62a584, 0xa3ab66580d5fdaf6, 0xf3e2f893dec3f126, 0xb5b5ada8aaff80b8,
    0x87625f056c7c4a8b, 0xc9bcff6034c13053, 0x964e858c91ba2655, 0xdff9772470297ebd,
    0xa6dfbd9fb8e5b88f, 0xf8a95fcf88747d94, 0xb94470938fa89bcf, 0x8a08f0f8bf0f156b,
    0xcdb02555653131b6, 0x993fe2c6d07b7fac, 0xe45c10c42a2b3b06, 0xaa242499697392d3,
    0xfd87b5f28300ca0e, 0xbce5086492111aeb, 0x8cbccc096f5088cc, 0xd1b71758e219652c,
    0x9c40000000000000, 0xe8d4a51000000000, 0xad78ebc5ac620000, 0x813f3978f8940984,
    0xc097ce7bc90715b3, 0x8f7e32ce7bea5c70, 0xd5d238a4abe98068, 0x9f4f2726179a2245,
    0xed63a231d4c4fb27, 0xb0de65388cc8ada8, 0x83c7088e1aab65db, 0xc45d1df942711d9a,
    0x924d692ca61be758, 0xda01ee641a708dea, 0xa26da3999aef774a, 0xf209787bb47d6b85,
    0xb454e4a179dd1877, 0x865b86925b9bc5c2, 0xc83553c5c8965d3d, 0x952ab45cfa97a0b3,
    0xde469fbd99a05fe3, 0xa59bc234db398c25, 0xf6c69a72a3989f5c, 0xb7dcbf5354e9bece,
    0x88fcf317f22241e2, 0xcc20ce9bd35c78a5, 0x98165af37b2153df, 0xe2a0b5dc971f303a,
    0xa8d9d1535ce3b396, 0xfb9b7cd9a4a7443c, 0xbb764c4ca7a44410, 0x8bab8eefb6409c1a,
    0xd01fef10a657842c, 0x9b10a4e5e9913129, 0xe7109bfba19c0c9d, 0xac2820d9623bf429,
    0x80444b5e7aa7cf85, 0xbf21e44003acdd2d, 0x8e679c2f5e44ff8f, 0xd433179d9c8cb841,
    0x9e19db92b4e31ba9, 0xeb96bf6ebadf77d9, 0xaf87023b9bf0ee6b,
];
const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;
/// A scaled number has at most this many bits after its binary point, so that ten times its
/// fraction fits into 64 bits.
const FRACTION_BITS_MAX: i32 = 60;
const STORED_BITS: u32 = f64::MANTISSA_DIGITS - 1;

/// The number `digits * 10^exponent`.
pub(crate) struct Decimal {
    pub digits: u64,
    pub exponent: i32,
}

/// A double, and the midpoints between it and its neighbours. Each is a multiple of `2^exponent`.
struct Interval {
    lower: u64,
    value: u64,
    upper: u64,
    exponent: i32,
}

impl Interval {
    fn around(number: f64) -> Self {
        let fraction = number.to_bits() % (1 << STORED_BITS);
        let (significand, exponent) = match (number.to_bits() >> STORED_BITS) as i32 {
            0 => (fraction, -1074),
            biased => (fraction | 1 << STORED_BITS, biased - 1075),
        };
        // In quarters of the last place: below a power of two, doubles are twice as dense.
        let value = 4 * significand;
        let lower = value - if fraction == 0 { 1 } else { 2 };
        let upper = value + 2;
        let shift = upper.leading_zeros();
        let [lower, value, upper] = [lower, value, upper].map(|quarters| quarters << shift);
        Self { lower, value, upper, exponent: exponent - 2 - shift as i32 }
    }

    /// Multiplies it by the lowest listed power of ten that leaves an integer part. Returns that
    /// power, too.
    fn scaled(&self) -> (Self, i32) {
        // 217706 / 2^16 is log2(10).
        let exponent_after = |power: i32| self.exponent + ((power * 217_706) >> 16) + 1;
        let (factor, power) = (POWERS_OF_TEN.into_iter())
            .zip((FIRST_POWER..).step_by(POWER_STEP as usize))
            .find(|(_, power)| exponent_after(*power) >= -FRACTION_BITS_MAX)
            .expect("the list covers all doubles");
        let scale = |bits: u64| ((u128::from(bits) * u128::from(factor) + (1 << 63)) >> 64) as u64;
        // The products are rounded, so only a narrower interval is safe.
        let lower = scale(self.lower) + 1;
        let upper = scale(self.upper) - 1;
        (Self { lower, value: scale(self.value), upper, exponent: exponent_after(power) }, power)
    }
}

impl Decimal {
    /// `number` must be positive and finite.
    pub fn of(number: f64) -> Self {
        let (interval, power) = Interval::around(number).scaled();
        let one = 1_u128 << -interval.exponent;
        let mut place = (interval.upper >> -interval.exponent).ilog10() as i32;
        let mut unit = one * 10_u128.pow(place as u32);
        // Distances from the upper end: to the digits so far, to the lower end, and to the value.
        let mut rest = u128::from(interval.upper);
        let mut width = u128::from(interval.upper - interval.lower);
        let mut to_value = u128::from(interval.upper - interval.value);
        let mut digits = 0;
        loop {
            digits = digits * 10 + (rest / unit) as u64;
            rest %= unit;
            if rest < width || (rest == width && place >= 0) {
                break;
            }
            if place > 0 {
                unit /= 10;
            } else {
                [rest, width, to_value] = [rest, width, to_value].map(|distance| distance * 10);
            }
            place -= 1;
        }
        // Lower last digits may be within the interval, too, and closer to the value.
        while rest + unit <= width && (rest + unit).abs_diff(to_value) < rest.abs_diff(to_value) {
            digits -= 1;
            rest += unit;
        }
        Self { digits, exponent: place - power }
    }
}
