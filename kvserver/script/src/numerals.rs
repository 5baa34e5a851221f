//! Keeps Lua's compiler from computing `^` and `%` of literals, which it does in C.
//!
//! The compiler folds only numerals. [`hide`] turns them into marked strings, which fit wherever a
//! numeral does, and [`reveal`] turns the compiled constants back. `compiler.rs` calls both.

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
    let mut hidden = Vec::new();
    let mut copied = 0;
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

/// Whether a `^` or `%` stands between tokens that can end and start a literal expression.
fn may_fold(text: &[u8]) -> bool {
    use Token::{Numeral, Other};
    let mut left = None;
    let mut operator = None;
    for (right, _) in tokens(text) {
        if matches!(left, Some(Numeral | Other(b')')))
            && matches!(operator, Some(Other(b'^' | b'%')))
            && matches!(right, Numeral | Other(b'(' | b'-'))
        {
            return true;
        }
        left = operator;
        operator = Some(right);
    }
    false
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// White space or a comment, which [`tokens`] omits.
    Blank,
    Numeral,
    /// With its first byte.
    Other(u8),
}

/// Divides text as the lexer of Lua 5.1 does, except for operators of two signs such as `==`.
fn tokens(text: &[u8]) -> impl Iterator<Item = (Token, Range<usize>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let start = end;
            let (token, length) = first_token(text.get(start..)?)?;
            end += length;
            if token != Token::Blank {
                return Some((token, start..end));
            }
        }
    })
}

/// Returns the token that `text` starts with, and its length.
fn first_token(text: &[u8]) -> Option<(Token, usize)> {
    let other = Token::Other(*text.first()?);
    Some(match text {
        [b' ' | b'\t'..=b'\r', ..] => (Token::Blank, 1),
        [b'-', b'-', comment @ ..] => (Token::Blank, 2 + comment_length(comment)),
        [b'.', b'.', b'.', ..] => (other, 3),
        [b'.', b'.', ..] => (other, 2),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (Token::Numeral, numeral_length(text)),
        [b'"' | b'\'', ..] => (other, quoted_string_length(text)),
        _ => (other, long_string_length(text).unwrap_or_else(|| word_length(text).max(1))),
    })
}

/// Counts the leading bytes that satisfy `belongs`.
fn span(text: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| belongs(**byte)).count()
}

fn comment_length(text: &[u8]) -> usize {
    long_string_length(text).unwrap_or_else(|| span(text, |byte| !matches!(byte, b'\n' | b'\r')))
}

fn word_length(text: &[u8]) -> usize {
    span(text, |byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Like Lua, it takes all letters and digits that follow: those of an exponent, or of `0xff`.
fn numeral_length(text: &[u8]) -> usize {
    let mut length = span(text, |byte| byte.is_ascii_digit() || byte == b'.');
    if let [b'e' | b'E', b'+' | b'-', ..] = text[length..] {
        length += 2;
    }
    length + word_length(&text[length..])
}

fn quoted_string_length(text: &[u8]) -> usize {
    let quote = text[0];
    let mut at = 1;
    while let Some(&byte) = text.get(at)
        && byte != quote
    {
        at += if byte == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// Measures a string such as `[[a]]` or `[==[a]==]`, with its brackets.
fn long_string_length(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let (equals, rest) = rest.split_at(span(rest, |byte| byte == b'='));
    let body = rest.strip_prefix(b"[")?;
    let close = [b"]", equals, b"]"].concat();
    Some(memmem::find(body, &close)? + 2 * close.len())
}
