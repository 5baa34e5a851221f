//! Matches the text of a reply that depends on time or chance.
//!
//! `...` is any text, `<1..5>` an integer from 1 to 5, and `<a|b>` either text.

pub fn matches(pattern: &str, text: &str) -> bool {
    if let Some(rest) = pattern.strip_prefix("...") {
        return (0..=text.len()).filter_map(|at| text.get(at..)).any(|tail| matches(rest, tail));
    }
    if let Some((choice, rest)) = pattern.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
        return match parse_range(choice) {
            Some(range) => split_integer(text)
                .is_some_and(|(n, tail)| range.contains(&n) && matches(rest, tail)),
            None => {
                let mut tails = choice.split('|').filter_map(|option| text.strip_prefix(option));
                tails.any(|tail| matches(rest, tail))
            }
        };
    }
    match pattern.chars().next() {
        Some(first) => {
            text.strip_prefix(first).is_some_and(|tail| matches(&pattern[first.len_utf8()..], tail))
        }
        None => text.is_empty(),
    }
}

/// An omitted end is unbounded.
fn parse_range(text: &str) -> Option<std::ops::RangeInclusive<i64>> {
    let (min, max) = text.split_once("..")?;
    let max = if max.is_empty() { i64::MAX } else { max.parse().ok()? };
    Some(min.parse().ok()?..=max)
}

fn split_integer(text: &str) -> Option<(i64, &str)> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let tail = unsigned.trim_start_matches(|next: char| next.is_ascii_digit());
    Some((text[..text.len() - tail.len()].parse().ok()?, tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_the_whole_text() {
        for (pattern, matching, other) in [
            ("[1]", "[1]", "[1] "),
            ("a...z", "abcz", "abc"),
            ("[<5..10>]", "[10]", "[11]"),
            ("<0..>", "99", "-1"),
            ("\"<a|ab>\"", "\"ab\"", "\"b\""),
        ] {
            assert!(matches(pattern, matching), "{pattern}");
            assert!(!matches(pattern, other), "{pattern}");
        }
    }
}
