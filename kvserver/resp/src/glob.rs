//! The patterns of `KEYS`, `SCAN` and `CONFIG GET`: `*`, `?`, `[abc]`, `[^a-z]`, and `\` to escape.

mod segments;

/// Backtracking may repeat this much work for each byte of pattern and text.
const REPEATED_PER_BYTE: usize = 8;

/// Whether all of `text` matches `pattern`.
///
/// The time is linear in their lengths, with one exception: a part between two stars that has `?`,
/// `[` or `\` can take one pass over the text for each 64 of its elements.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    backtrack(pattern, text).unwrap_or_else(|| segments::matches(pattern, text))
}

/// Needs no preparation, so it is fastest for usual input. Returns `None` if it takes too long.
fn backtrack(pattern: &[u8], text: &[u8]) -> Option<bool> {
    let mut work_left = REPEATED_PER_BYTE.saturating_mul(pattern.len() + text.len());
    let mut pattern_at = 0;
    let mut text_at = 0;
    // The positions in the pattern and the text after the last star.
    let mut star: Option<(usize, usize)> = None;
    while text_at < text.len() {
        let (is_match, next) = match pattern.get(pattern_at) {
            Some(b'*') => {
                pattern_at += 1;
                star = Some((pattern_at, text_at));
                continue;
            }
            Some(_) => match_one(pattern, pattern_at, text[text_at]),
            None => (false, pattern_at),
        };
        if is_match {
            pattern_at = next;
            text_at += 1;
        } else if let Some((after_star, tried)) = star {
            work_left = work_left.checked_sub(next - after_star)?;
            // Let the star take one more byte.
            pattern_at = after_star;
            text_at = tried + 1;
            star = Some((pattern_at, text_at));
        } else {
            return Some(false);
        }
    }
    Some(pattern[pattern_at..].iter().all(|byte| *byte == b'*'))
}

/// Matches one byte against the element at `at`, and returns the start of the next element, too.
#[inline]
fn match_one(pattern: &[u8], at: usize, byte: u8) -> (bool, usize) {
    let mut found = false;
    let (is_negated, next) = parse(pattern, at, |from, to| found |= (from..=to).contains(&byte));
    (found != is_negated, next)
}

/// Passes the inclusive ranges of the element at `at` to `range`. Returns whether the element
/// matches the other bytes instead, and the start of the next one.
#[inline]
fn parse(pattern: &[u8], mut at: usize, mut range: impl FnMut(u8, u8)) -> (bool, usize) {
    let (literal, next) = match pattern[at..] {
        [b'?', ..] => return (true, at + 1),
        [b'[', ..] => (None, at + 1),
        [b'\\', literal, ..] => (Some(literal), at + 2),
        _ => (Some(pattern[at]), at + 1),
    };
    if let Some(literal) = literal {
        range(literal, literal);
        return (false, next);
    }
    let is_negated = pattern.get(next) == Some(&b'^');
    at = next + usize::from(is_negated);
    loop {
        let (from, to, bytes) = match pattern[at..] {
            // An unclosed class ends with the pattern.
            [] => return (is_negated, at),
            [b']', ..] => return (is_negated, at + 1),
            [b'\\', literal, ..] => (literal, literal, 2),
            [from, b'-', to, ..] => (from.min(to), from.max(to), 3),
            [literal, ..] => (literal, literal, 1),
        };
        range(from, to);
        at += bytes;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(pattern: &str, matching: &[&str], others: &[&str]) {
        for text in matching {
            assert!(
                matches(pattern.as_bytes(), text.as_bytes()),
                "{pattern:?} should match {text:?}"
            );
        }
        for text in others {
            assert!(
                !matches(pattern.as_bytes(), text.as_bytes()),
                "{pattern:?} should not match {text:?}"
            );
        }
    }

    #[test]
    fn the_elements_of_a_pattern() {
        check("", &[""], &["a"]);
        check("*", &["", "a", "abc"], &[]);
        check("a*c", &["ac", "abc", "abcbc"], &["a", "abcb", "xac"]);
        check("**a**", &["a", "bab"], &["", "b"]);
        check("h?llo", &["hello", "hallo"], &["hllo", "heello"]);
        check("h[ae]llo", &["hello", "hallo"], &["hillo"]);
        check("h[^e]llo", &["hallo"], &["hello"]);
        check("h[a-c]llo", &["hallo", "hcllo"], &["hdllo"]);
        check("h[c-a]llo", &["hbllo"], &["hdllo"]);
        check("[\\]]", &["]"], &["\\"]);
        check("[a", &["a"], &["b"]);
        check("[", &[], &["a", "["]);
        check("\\*", &["*"], &["a"]);
        check("a\\", &["a\\"], &["a"]);
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = "a*".repeat(200) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(20_000).as_bytes()));
    }

    /// Backtracking would take over 100 million steps for each.
    #[test]
    fn long_parts_take_no_quadratic_time() {
        let text = "a".repeat(40_000);
        for element in ["a", "?", "[a-c]", "[^b]", "\\a"] {
            let half = element.repeat(10_000);
            let with_b = format!("{text}b{}", &text[..10_000]);
            for end in ["", "*"] {
                let pattern = format!("*{half}b{half}{end}");
                assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{element} {end}");
                assert!(matches(pattern.as_bytes(), with_b.as_bytes()), "{element} {end}");
            }
        }
        assert!(!matches(format!("*[{}]*", "b".repeat(10_000)).as_bytes(), text.as_bytes()));
    }

    /// The plain recursive definition.
    fn naive(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skipped| naive(rest, &text[skipped..])),
            (_, []) => false,
            (_, [byte, text @ ..]) => {
                let (is_match, next) = match_one(pattern, 0, *byte);
                is_match && naive(&pattern[next..], text)
            }
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_recursive_definition(
            pattern in "[ab*?\\[\\]^\\\\-]{0,8}",
            text in "[ab\\[\\]-]{0,8}",
        ) {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            prop_assert_eq!(matches(pattern, text), naive(pattern, text));
            prop_assert_eq!(segments::matches(pattern, text), naive(pattern, text));
        }

        #[test]
        fn segments_of_several_blocks_agree_with_the_recursive_definition(
            pattern in "a?(\\*(a{1,40}(\\?|b|\\[ab\\]|\\[\\^a\\])){1,4}){1,2}\\*?",
            text in "(a{0,90}b){0,30}",
        ) {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            prop_assert_eq!(segments::matches(pattern, text), naive(pattern, text));
        }
    }
}
