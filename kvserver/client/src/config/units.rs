//! Numbers with units, such as `2gb` and `500ms`. `keys.rs` and `kvctl import` call it.
//!
//! Sizes mean what they mean in Redis: `1k` is 1000 bytes, and `1kb` is 1024.

/// The names of a unit, and its multiple of the smallest unit. The first name is the one to write.
type Scale = (&'static [&'static str], u128);

/// Ascending, as is `TIMES`.
const SIZES: &[Scale] = &[
    (&["b", "byte", "bytes"], 1),
    (&["k"], 1_000),
    (&["kb", "kib", "ki"], 1 << 10),
    (&["m"], 1_000_000),
    (&["mb", "mib", "mi"], 1 << 20),
    (&["g"], 1_000_000_000),
    (&["gb", "gib", "gi"], 1 << 30),
    (&["t"], 1_000_000_000_000),
    (&["tb", "tib", "ti"], 1 << 40),
];
const TIMES: &[Scale] = &[
    (&["us", "µs", "μs"], 1),
    (&["ms"], 1_000),
    (&["s", "sec", "secs", "second", "seconds"], 1_000_000),
    (&["min", "m", "mins", "minute", "minutes"], 60_000_000),
    (&["h", "hr", "hour", "hours"], 3_600_000_000),
    (&["d", "day", "days"], 86_400_000_000),
];
const PERCENT: &[Scale] = &[(&["%"], 1)];

/// What a setting counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are the units")]
pub enum Unit {
    Count,
    Percent,
    Bytes,
    Microseconds,
    Milliseconds,
    Seconds,
    BytesPerSecond,
}

/// Why a text is no amount of a [`Unit`]. The message continues a sentence about the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum UnitError {
    #[error("is not a number")]
    NotANumber,
    #[error("is too large")]
    TooLarge,
    #[error("has a separator that is ambiguous; write only digits, or a decimal point and a unit")]
    Separator,
    #[error("has a unit that does not fit: {}", .0.usage())]
    WrongUnit(Unit),
    #[error("is not a whole number{}", .0.of_what())]
    Fraction(Unit),
}

impl Unit {
    /// Returns the unit of a numeric key, which its name states.
    pub fn of_key(key: &str) -> Unit {
        // These two have Redis's names.
        if matches!(key, "timeout" | "tcp_keepalive") {
            return Unit::Seconds;
        }
        if key.ends_with("bytes_per_second") {
            return Unit::BytesPerSecond;
        }
        let of_word = |word| match word {
            "bytes" => Some(Unit::Bytes),
            "us" => Some(Unit::Microseconds),
            "ms" => Some(Unit::Milliseconds),
            "seconds" => Some(Unit::Seconds),
            "percent" => Some(Unit::Percent),
            _ => None,
        };
        key.split('_').find_map(of_word).unwrap_or(Unit::Count)
    }

    /// Converts `text` to this unit, which a bare number has already.
    ///
    /// # Errors
    /// [`UnitError`], also if the result would have to be rounded. Only a size with a unit is
    /// rounded, down to whole bytes.
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        let text = text.strip_prefix('+').unwrap_or(text).to_lowercase();
        let suffix = text.trim_start_matches(|c: char| c.is_ascii_digit() || "._,".contains(c));
        let number = text[..text.len() - suffix.len()].replace('_', "");
        let suffix = suffix.trim_start();
        let per_second = ["/s", "/sec", "/second"].iter().find_map(|end| suffix.strip_suffix(end));
        let suffix = per_second.filter(|_| self == Unit::BytesPerSecond).unwrap_or(suffix);
        let (whole, decimals) = number.split_once('.').unwrap_or((&number, ""));
        if !number.contains(|c: char| c.is_ascii_digit()) || suffix.contains(char::is_numeric) {
            return Err(UnitError::NotANumber);
        }
        // In many countries `10.000` is ten thousand.
        let may_group_digits = suffix.is_empty() && decimals.len() == 3;
        if number.contains(',') || decimals.contains('.') || may_group_digits {
            return Err(UnitError::Separator);
        }
        let (scales, own) = self.scales();
        let given = match scales.iter().find(|(names, _)| names.contains(&suffix)) {
            Some((_, factor)) => *factor,
            None if suffix.is_empty() => own,
            None => return Err(UnitError::WrongUnit(self)),
        };
        let digits = format!("{whole}{decimals}").parse::<u128>().ok();
        let dividend = digits.and_then(|digits| digits.checked_mul(given));
        let dividend = dividend.ok_or(UnitError::TooLarge)?;
        // A size such as 0.2gb has a fraction of a byte, which does not matter.
        let may_round = scales == SIZES && given > own;
        10_u128
            .checked_pow(decimals.len() as u32)
            .and_then(|power| power.checked_mul(own))
            .filter(|divisor| dividend % divisor == 0 || (may_round && dividend > *divisor))
            .ok_or(UnitError::Fraction(self))
            .and_then(|divisor| u64::try_from(dividend / divisor).map_err(|_| UnitError::TooLarge))
    }

    /// Writes `amount` with the largest unit that leaves no remainder.
    pub fn format(self, amount: u64) -> String {
        let (scales, own) = self.scales();
        let smallest = u128::from(amount) * own;
        match scales.iter().rfind(|(_, factor)| smallest > 0 && smallest % factor == 0) {
            Some((names, factor)) => format!("{}{}", smallest / factor, names[0]),
            None => amount.to_string(),
        }
    }

    /// Returns the units that convert to this one, and its own factor among them.
    fn scales(self) -> (&'static [Scale], u128) {
        match self {
            Unit::Count => (&[], 1),
            Unit::Percent => (PERCENT, 1),
            Unit::Bytes | Unit::BytesPerSecond => (SIZES, 1),
            Unit::Microseconds => (TIMES, 1),
            Unit::Milliseconds => (TIMES, 1_000),
            Unit::Seconds => (TIMES, 1_000_000),
        }
    }

    fn usage(self) -> &'static str {
        match self {
            Unit::Count => "a count takes none",
            Unit::Percent => "a share takes %",
            Unit::Bytes => "a size takes kb, mb, gb or tb, or k, m, g or t for powers of 1000",
            Unit::BytesPerSecond => "a rate takes a size, such as 64mb or 64mb/s",
            _ => "a time takes us, ms, s, min, h or d",
        }
    }

    fn of_what(self) -> &'static str {
        match self {
            Unit::Count | Unit::Percent => "",
            Unit::Bytes | Unit::BytesPerSecond => " of bytes",
            Unit::Microseconds => " of microseconds",
            Unit::Milliseconds => " of milliseconds",
            Unit::Seconds => " of seconds",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Unit::*;
    use super::*;

    #[test]
    fn amounts_are_converted_exactly() {
        for (unit, text, amount) in [
            (Bytes, "2gb", 2 << 30),
            (Bytes, "2 GiB", 2 << 30),
            (Bytes, "1.5Mb", 3 << 19),
            (Bytes, "1K", 1000),
            (Bytes, "0.2GB", 214_748_364),
            (BytesPerSecond, "64MB/s", 64 << 20),
            (Bytes, "5m", 5_000_000),
            (Milliseconds, "5m", 300_000),
            (Milliseconds, "500MS", 500),
            (Milliseconds, ".25s", 250),
            (Microseconds, "10ms", 10_000),
            (Seconds, "2000ms", 2),
            (Seconds, "+7", 7),
            (Percent, "10 %", 10),
            (Count, "10_000", 10_000),
        ] {
            assert_eq!(unit.parse(text), Ok(amount), "{text}");
            assert_eq!(unit.parse(&unit.format(amount)), Ok(amount), "{text}");
        }
        assert_eq!(Bytes.format(256 << 20), "256mb");
        assert_eq!(Milliseconds.format(300_000), "5min");
    }

    #[test]
    fn doubtful_amounts_are_refused() {
        for (unit, text, error) in [
            (Bytes, "500ms", UnitError::WrongUnit(Bytes)),
            (Seconds, "2gb", UnitError::WrongUnit(Seconds)),
            (Count, "10k", UnitError::WrongUnit(Count)),
            (Seconds, "1500ms", UnitError::Fraction(Seconds)),
            (Bytes, "0.5", UnitError::Fraction(Bytes)),
            (Bytes, "0.0001kb", UnitError::Fraction(Bytes)),
            (Bytes, "64mb/s", UnitError::WrongUnit(Bytes)),
            (Count, "1.5", UnitError::Fraction(Count)),
            (Count, "10.000", UnitError::Separator),
            (Bytes, "1,5gb", UnitError::Separator),
            (Bytes, "99999999999tb", UnitError::TooLarge),
            (Bytes, "-1", UnitError::NotANumber),
            (Bytes, "gb", UnitError::NotANumber),
            (Seconds, "1h30m", UnitError::NotANumber),
        ] {
            assert_eq!(unit.parse(text), Err(error), "{text}");
        }
    }
}
