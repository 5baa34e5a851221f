//! Numbers as Redis reads and prints them. The C library is not used: replicas must agree.

use crate::grisu::Decimal;

/// The digits of `i64::MIN`. No number of this length overflows a `u64`.
const INTEGER_DIGITS_MAX: usize = 19;

/// Parses a decimal integer in its canonical form: no plus sign, leading zero or space.
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if !matches!(digits, [b'1'..=b'9', ..]) || digits.len() > INTEGER_DIGITS_MAX {
        return (text == b"0").then_some(0);
    }
    let add =
        |sum: u64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'));
    let magnitude = digits.iter().try_fold(0, add)?;
    if digits.len() < text.len() {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        magnitude.try_into().ok()
    }
}

/// Parses a double. Refuses NaN, spaces, overflow, and underflow to zero.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let Ok(number) = text.parse::<f64>() else { return parse_hexadecimal(text) };
    let has_digits = || {
        text.bytes()
            .take_while(|byte| !b"eE".contains(byte))
            .any(|byte| matches!(byte, b'1'..=b'9'))
    };
    let is_out_of_range = (number.is_infinite() || number == 0.0) && has_digits();
    (!number.is_nan() && !is_out_of_range).then_some(number)
}

fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (sign, digits) = text.split_once("0x").or_else(|| text.split_once("0X"))?;
    // `from_str_radix` would accept a second sign.
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = u128::from_str_radix(digits, 16).ok()? as f64;
    match sign {
        "" | "+" => Some(magnitude),
        "-" => Some(-magnitude),
        _ => None,
    }
}

/// Prints a double as Redis 8 does: with few digits that read back as the same number.
pub fn format_short(number: f64) -> String {
    /// Redis prints all digits of an integer up to this.
    const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
    if number == 0.0 || !number.is_finite() {
        return format_double(number);
    }
    if number.abs() <= INTEGER_MAX && number == (number as i64) as f64 {
        return itoa::Buffer::new().format(number as i64).into();
    }
    let sign = if number < 0.0 { "-" } else { "" };
    let Decimal { digits, exponent } = Decimal::of(number.abs());
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(digits);
    let before_point = digits.len() as i32 + exponent;
    let magnitude = before_point - 1;
    let zeros = |count: i32| "0".repeat(count as usize);
    if (0..8).contains(&exponent) {
        [sign, digits, &zeros(exponent)].concat()
    } else if exponent >= 0 || (exponent <= -7 && magnitude.abs() >= 4) {
        let (first, rest) = digits.split_at(1);
        let point = if rest.is_empty() { "" } else { "." };
        format!("{sign}{first}{point}{rest}e{magnitude:+}")
    } else if before_point <= 0 {
        [sign, "0.", &zeros(-before_point), digits].concat()
    } else {
        let (whole, fraction) = digits.split_at(before_point as usize);
        [sign, whole, ".", fraction].concat()
    }
}

/// Prints a double as C's `%.17g` and Redis 7.0 do.
pub fn format_double(number: f64) -> String {
    format_digits(number, 17)
}

/// Prints a double as C's `%.*g` does. `digits` must be from 1 to 17.
#[inline]
pub fn format_digits(number: f64, digits: i32) -> String {
    fn trimmed(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    if number.is_nan() {
        return "nan".into();
    }
    if number == 0.0 || number.is_infinite() {
        return number.to_string();
    }
    if number.abs() < 10_i64.pow(digits as u32) as f64 && number == (number as i64) as f64 {
        return itoa::Buffer::new().format(number as i64).into();
    }
    let scientific = format!("{number:.*e}", digits as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..digits).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits - 1 - exponent) as usize)).into()
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_print_as_in_c() {
        for text in [
            "0",
            "-0",
            "3",
            "0.10000000000000001",
            "1.0000000000000001e-05",
            "1e+17",
            "-inf",
            "100.5",
        ] {
            assert_eq!(format_double(parse_double(text.as_bytes()).unwrap()), text);
        }
    }

    /// The texts are from redis-server 8.8.
    #[test]
    fn short_doubles_print_as_in_redis_8() {
        let texts = "0 -0 -inf 0.1 -2.5 5e-324 1.234e-7 0.000001 1.5e-6 1.2345678901234567e-4 \
                     12345678.123 100000000000000000 4611686018427387904 4611686018427389000 \
                     4.7e+18 1e+21 99999999999999990000000 1.5e+300 1.7976931348623157e+308";
        for text in texts.split(' ') {
            assert_eq!(format_short(parse_double(text.as_bytes()).unwrap()), text);
        }
    }

    #[test]
    fn short_doubles_read_back() {
        let scattered = (0..50_000_u64).map(|step| step.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let powers_of_two = (0..2047).map(|exponent| exponent << 52);
        for number in scattered.chain(powers_of_two).map(f64::from_bits).filter(|n| !n.is_nan()) {
            assert_eq!(format_short(number).parse(), Ok(number));
        }
    }

    #[test]
    fn numbers_out_of_range_or_form_are_refused() {
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "0x"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
        for text in ["", "-", "-0", "01", "+1", "1a", "9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_integer(b"-9223372036854775808"), Some(i64::MIN));
    }
}
