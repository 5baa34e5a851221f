//! Keeps Lua's compiler from computing `^` and `%` of literals, which it does in C.
//!
//! The compiler folds only numerals. [`hide`] turns them into marked strings, which fit wherever a
//! numeral does, and [`reveal`] turns the compiled constants back. `guard.rs` calls both.

use std::ops::Range;

use memchr::memmem;
use mlua::{Lua, Result, Value};

use crate::bytecode::Constant;

/// Precedes the bits of a number, in hexadecimal digits.
const MARK: &str = "\x01numeral\x01";

/// Returns `text`, which must compile, without numerals. `None` if it has nothing to fold.
pub(crate) fn hide(lua: &Lua, text: &[u8]) -> Result<Option<Vec<u8>>> {
    if !may_fold(text) {
        return Ok(None);
    }
    let (mut hidden, mut copied) = (Vec::new(), 0);
    for (_, place) in tokens(text).filter(|(token, _)| *token == Token::Numeral) {
        let numeral = Value::String(lua.create_string(&text[place.clone()])?);
        let Some(number) = lua.coerce_number(numeral)? else { continue };
        hidden.extend_from_slice(&text[copied..place.start]);
        hidden.extend_from_slice(format!("'{MARK}{:x}'", number.to_bits()).as_bytes());
        copied = place.end;
    }
    hidden.extend_from_slice(&text[copied..]);
    Ok(Some(hidden))
}

/// Replaces a string of [`hide`] by its number.
pub(crate) fn reveal(constant: &mut Constant) {
    if let Constant::String([text @ .., 0]) = *constant
        && let Some(Ok(digits)) = text.strip_prefix(MARK.as_bytes()).map(str::from_utf8)
        && let Ok(bits) = u64::from_str_radix(digits, 16)
    {
        *constant = Constant::Number(f64::from_bits(bits));
    }
}

fn may_fold(text: &[u8]) -> bool {
    use Token::{Numeral, Other};
    let mut last = [Other(0); 3];
    tokens(text).any(|(token, _)| {
        last = [last[1], last[2], token];
        matches!(last, [Numeral | Other(b')'), Other(b'^' | b'%'), Numeral | Other(b'(' | b'-')])
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Numeral,
    /// With its first byte.
    Other(u8),
}

/// Divides text as the lexer of Lua 5.1 does, except for operators of two signs such as `==`.
fn tokens(text: &[u8]) -> impl Iterator<Item = (Token, Range<usize>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let (start, rest) = (end, text.get(end..)?);
            let other = Some(Token::Other(*rest.first()?));
            let (token, length) = match rest {
                [b' ' | b'\t'..=b'\r', ..] => (None, 1),
                [b'-', b'-', comment @ ..] => {
                    let line = || span(comment, |byte| !matches!(byte, b'\n' | b'\r'));
                    (None, 2 + long_string(comment).unwrap_or_else(line))
                }
                [b'.', b'.', b'.', ..] => (other, 3),
                [b'.', b'.', ..] => (other, 2),
                [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
                    (Some(Token::Numeral), numeral(rest))
                }
                [b'"' | b'\'', ..] => (other, quoted_string(rest)),
                _ => (other, long_string(rest).unwrap_or_else(|| word(rest).max(1))),
            };
            end += length;
            if let Some(token) = token {
                return Some((token, start..end));
            }
        }
    })
}

// The following functions return the length of what `text` starts with.

fn span(text: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| belongs(**byte)).count()
}

fn word(text: &[u8]) -> usize {
    span(text, |byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn numeral(text: &[u8]) -> usize {
    let digits = span(text, |byte| byte.is_ascii_digit() || byte == b'.');
    let sign = if matches!(text[digits..], [b'e' | b'E', b'+' | b'-', ..]) { 2 } else { 0 };
    digits + sign + word(&text[digits + sign..])
}

fn quoted_string(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = text.get(at).filter(|byte| **byte != text[0]) {
        at += if *byte == b'\\' { 2 } else { 1 };
    }
    at + 1
}

fn long_string(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let (equals, rest) = rest.split_at(span(rest, |byte| byte == b'='));
    let (body, close) = (rest.strip_prefix(b"[")?, [b"]", equals, b"]"].concat());
    memmem::find(body, &close).map(|length| length + 2 * close.len())
}
