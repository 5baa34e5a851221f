//! Inline commands: words on one line, as people type them.

use bytes::Bytes;

/// Splits an inline command into words: `"…"` has escapes, `'…'` only `\'`. Returns `None` if a
/// quote is not closed, or is closed in the middle of a word.
pub fn split_inline(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        rest = &rest[rest.iter().take_while(|byte| is_space(**byte)).count()..];
        if rest.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        while let Some(&byte) = rest.split_off_first().filter(|byte| !is_space(**byte)) {
            if let b'"' | b'\'' = byte {
                rest = take_quoted(byte, rest, &mut word)?;
                if rest.first().is_some_and(|byte| !is_space(*byte)) {
                    return None;
                }
            } else {
                word.push(byte);
            }
        }
        words.push(Bytes::from(word));
    }
}

/// Takes the inside of a quotation and its closing quote off the front of `rest`.
fn take_quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match *rest {
            [] => return None,
            [byte, ref tail @ ..] if byte == quote => return Some(tail),
            [b'\\', b'x', high, low, ref tail @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
                (digit(high) << 4 | digit(low), tail)
            }
            [b'\\', escaped, ref tail @ ..] if quote == b'"' => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => other,
                };
                (byte, tail)
            }
            [b'\\', b'\'', ref tail @ ..] => (b'\'', tail),
            [byte, ref tail @ ..] => (byte, tail),
        };
        word.push(byte);
        rest = tail;
    }
}

/// Matches C's `isspace`.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}
