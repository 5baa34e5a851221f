//! The one form of a duration in messages, for the runtime and the crates above it.

use core::fmt;
use core::time::Duration;

/// Displays a duration rounded for a reader: `250 µs`, `72 ms`, `1.5 s`, `3.0 min`.
#[derive(Clone, Copy, Debug)]
pub struct Rounded(pub Duration);

impl fmt::Display for Rounded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(f64, &str); 3] = [(86_400.0, "d"), (3_600.0, "h"), (60.0, "min")];
        match self.0.as_micros() {
            micros @ 1..1_000 => write!(f, "{micros} µs"),
            ..1_000_000 => write!(f, "{} ms", self.0.as_millis()),
            _ => {
                let seconds = self.0.as_secs_f64();
                let fitting = UNITS.into_iter().find(|(length, _)| seconds >= 2.0 * length);
                let (length, unit) = fitting.unwrap_or((1.0, "s"));
                write!(f, "{:.1} {unit}", seconds / length)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_fits_the_duration() {
        for (nanos, text) in [
            (0, "0 ms"),
            (250_400, "250 µs"),
            (72_734_257, "72 ms"),
            (1_500_000_001, "1.5 s"),
            (90_000_000_000, "90.0 s"),
            (180_000_000_000, "3.0 min"),
            (259_200_000_000_000, "3.0 d"),
        ] {
            assert_eq!(Rounded(Duration::from_nanos(nanos)).to_string(), text);
        }
    }
}
