//! `cjson.decode`. It accepts what Redis accepts beyond JSON, and has the same error texts.

use mlua::{Result, Value};

use super::NESTING_MAX;
use super::json::{JsonSettings, Switch};
use crate::native::{Call, Context, VALUE_STEPS, fail};

pub(super) fn decode(call: &Call) -> Result<Value> {
    call.require(call.count() == 1, 1, "expected 1 argument")?;
    let text = call.bytes(1)?;
    call.charge(text.len() / 2)?;
    if let [0, _, ..] | [_, 0, ..] = &*text {
        return fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut parser =
        Parser { context: **call, settings: call.state().json, text: &text, at: 0, token_at: 0 };
    let value = parser.token().and_then(|token| parser.value(token, 0))?;
    match parser.token()? {
        Token::End => Ok(value),
        other => parser.expected("the end", &other),
    }
}

enum Token {
    Scalar(Value),
    Mark(u8),
    End,
    Invalid(&'static str),
}

struct Parser<'a> {
    context: Context<'a>,
    settings: JsonSettings,
    text: &'a [u8],
    at: usize,
    token_at: usize,
}

impl Parser<'_> {
    fn value(&mut self, token: Token, depth: i64) -> Result<Value> {
        let (close, after_item) = match token {
            Token::Scalar(value) => return Ok(value),
            Token::Mark(b'[') => (b']', "comma or array end"),
            Token::Mark(b'{') => (b'}', "comma or object end"),
            other => return self.expected("value", &other),
        };
        if depth >= self.settings.decode_depth.min(NESTING_MAX) {
            return fail(format_args!(
                "Found too many nested data structures ({}) at character {}",
                depth + 1,
                self.at
            ));
        }
        let table = self.context.lua.create_table()?;
        for index in 1.. {
            let (key, token) = match self.token()? {
                Token::Mark(mark) if mark == close && index == 1 => break,
                token if close == b']' => (Value::Integer(index), token),
                token => self.key(token)?,
            };
            table.raw_set(key, self.value(token, depth + 1)?)?;
            match self.token()? {
                Token::Mark(b',') => {}
                Token::Mark(mark) if mark == close => break,
                other => return self.expected(after_item, &other),
            }
        }
        Ok(Value::Table(table))
    }

    /// Returns the key and the first token of its value.
    fn key(&mut self, token: Token) -> Result<(Value, Token)> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return self.expected("object key string", &token);
        };
        match self.token()? {
            Token::Mark(b':') => Ok((key, self.token()?)),
            other => self.expected("colon", &other),
        }
    }

    fn expected<T>(&self, wanted: &str, token: &Token) -> Result<T> {
        let found = match token {
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(problem) => problem,
        };
        let at = if matches!(token, Token::Invalid(_)) { self.at } else { self.token_at };
        fail(format_args!("Expected {wanted} but found {found} at character {}", at + 1))
    }

    fn token(&mut self) -> Result<Token> {
        self.context.charge(VALUE_STEPS)?;
        self.at += span(&self.text[self.at..], |byte| b" \t\r\n".contains(byte));
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (length, token) = match rest.first().unwrap_or(&0) {
            0 => (0, Token::End),
            mark @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => (1, Token::Mark(*mark)),
            b'"' => return self.string(),
            _ if rest.starts_with(b"true") => (4, Token::Scalar(Value::Boolean(true))),
            _ if rest.starts_with(b"false") => (5, Token::Scalar(Value::Boolean(false))),
            _ if rest.starts_with(b"null") => (4, Token::Scalar(Value::NULL)),
            first => match number(rest, self.settings.decode_invalid == Switch::On) {
                Some((length, number)) => (length, Token::Scalar(Value::Number(number))),
                None if matches!(first, b'+' | b'-' | b'0'..=b'9') => {
                    (0, Token::Invalid("invalid number"))
                }
                None => (0, Token::Invalid("invalid token")),
            },
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token> {
        let mut out = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let (plain, rest) =
                rest.split_at(memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len()));
            self.context.append(&mut out, plain)?;
            self.at += plain.len();
            let escaped = match rest {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => unicode_escape(rest).ok_or("invalid unicode escape code"),
                [b'\\', code @ ..] => {
                    let index = code.first().and_then(|&code| memchr::memchr(code, b"\"\\/btnfr"));
                    index
                        .map(|index| (2, b"\"\\/\x08\t\n\x0c\r"[index].into()))
                        .ok_or("invalid escape code")
                }
                _ => Err("unexpected end of string"),
            };
            match escaped {
                Ok((length, letter)) => {
                    out.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                    self.at += length;
                }
                Err(problem) => return Ok(Token::Invalid(problem)),
            }
        }
        self.at += 1;
        self.context.string(out).map(Token::Scalar)
    }
}

fn span(text: &[u8], accept: fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| accept(byte)).count()
}

fn hexadecimal(digits: &[u8]) -> Option<f64> {
    digits
        .iter()
        .try_fold(0.0, |sum, &digit| Some(sum * 16.0 + f64::from(char::from(digit).to_digit(16)?)))
}

fn unicode_escape(text: &[u8]) -> Option<(usize, char)> {
    let units = text
        .chunks_exact(6)
        .map_while(|escape| Some(hexadecimal(escape.strip_prefix(b"\\u")?)? as u16));
    char::decode_utf16(units).next()?.ok().map(|letter| (6 * letter.len_utf16(), letter))
}

/// Reads a number from the start of `text`, and returns its length too.
fn number(text: &[u8], is_lenient: bool) -> Option<(usize, f64)> {
    let (sign, rest) = match text {
        [b'-', rest @ ..] => (-1.0, rest),
        [b'+', rest @ ..] if is_lenient => (1.0, rest),
        [b'.', ..] => return None,
        _ => (1.0, text),
    };
    let parse =
        |length| Some((length, str::from_utf8(rest.get(..length)?).ok()?.parse::<f64>().ok()?));
    let (length, magnitude) = match rest {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] | [b'A'..=b'z', ..] if !is_lenient => return None,
        [b'0', b'x' | b'X', digits @ ..] if digits.first().is_some_and(u8::is_ascii_hexdigit) => {
            let count = span(digits, u8::is_ascii_hexdigit);
            (2 + count, hexadecimal(&digits[..count])?)
        }
        [b'A'..=b'z', ..] => parse("infinity".len()).or(parse("nan".len()))?,
        _ => {
            let digits_end = |from| from + span(&rest[from..], u8::is_ascii_digit);
            let end = digits_end(0);
            let end = if rest.get(end) == Some(&b'.') { digits_end(end + 1) } else { end };
            parse(match rest[end..] {
                [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => {
                    digits_end(end + 2)
                }
                _ => end,
            })?
        }
    };
    Some((text.len() - rest.len() + length, magnitude.copysign(sign)))
}
