//! The precisions of `JSON.SET`'s option `FPHA`, with which Redis stores arrays of numbers.
//!
//! A document has only `f64`s. It keeps the number that Redis would show, and so saves no memory.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::upper_case_acronyms, reason = "named as in Redis")]
pub(crate) enum Precision {
    F16,
    BF16,
    F32,
    F64,
}

/// The digits that identify any `f32`.
const DECIMAL_DIGITS_MAX: usize = 9;

impl Precision {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::F16 => "F16",
            Self::BF16 => "BF16",
            Self::F32 => "F32",
            Self::F64 => "F64",
        }
    }

    /// Returns the shortest decimal that stands for `number` in this precision; `None` if it is out
    /// of range.
    pub(super) fn round(self, number: f64) -> Option<f64> {
        let nearest = self.nearest(number)?;
        if self == Self::F64 || (self != Self::F32 && libm::trunc(nearest) == nearest) {
            return Some(nearest);
        }
        let decimals = (0..DECIMAL_DIGITS_MAX).map(|digits| format!("{nearest:.digits$e}").parse());
        decimals.flatten().find(|decimal| self.nearest(*decimal) == Some(nearest))
    }

    /// Rounds to the nearest number of this precision, and ties to even.
    fn nearest(self, number: f64) -> Option<f64> {
        // The bits of the significand, and the exponent of 2 that no finite number reaches.
        let (bits, exponent_end) = match self {
            Self::F16 => (11, 16),
            Self::BF16 => (8, 128),
            Self::F32 => (24, 128),
            Self::F64 => return Some(number),
        };
        let (_, exponent) = libm::frexp(number);
        // Subnormal numbers have the spacing of the smallest normal ones.
        let spacing = exponent.max(3 - exponent_end) - bits;
        let nearest = libm::scalbn(libm::rint(libm::scalbn(number, -spacing)), spacing);
        (nearest.abs() < libm::scalbn(1.0, exponent_end)).then_some(nearest)
    }
}
