//! `cjson.decode`. It accepts what Redis accepts beyond JSON, and has the same error texts.

use mlua::{Either, IntoLua, Result, Table, Value};

use super::NESTING_MAX;
use super::json::{ARRAY_MARK, JsonSettings, Switch};
use crate::native::{Call, Context, Element, VALUE_STEPS, raise};

pub(super) fn decode(call: &Call) -> Result<Value> {
    call.require(call.count() == 1, 1, "expected 1 argument")?;
    let text = call.bytes(1)?;
    call.charge(text.len() / 2)?;
    // In those encodings, one of the first two bytes of JSON is 0.
    if let [0, _, ..] | [_, 0, ..] = &*text {
        return raise("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut parser = Parser {
        context: call.context,
        settings: call.state().json,
        text: &text,
        at: 0,
        token_at: 0,
    };
    let first = parser.token()?;
    let value = parser.value(first, 0)?;
    match parser.token()? {
        Token::End => value.into_lua(call.lua),
        other => parser.expected("the end", &other),
    }
}

enum Token<'a> {
    Scalar(Value),
    String(Element<'a>),
    /// One of `{}[]:,`.
    Mark(u8),
    /// The end of the text, or a NUL.
    End,
    /// With the problem.
    Invalid(&'static str),
}

struct Parser<'a> {
    context: Context<'a>,
    settings: JsonSettings,
    text: &'a [u8],
    /// The offset of the next byte, or of the problem after an invalid token.
    at: usize,
    /// The offset of the latest token.
    token_at: usize,
}

impl<'a> Parser<'a> {
    /// Reads the value that starts with `token`.
    fn value(&mut self, token: Token<'a>, depth: i64) -> Result<Element<'a>> {
        match token {
            Token::Scalar(value) => Ok(Either::Right(value)),
            Token::String(string) => Ok(string),
            Token::Mark(b'[') => self.array(depth + 1).map(Value::Table).map(Either::Right),
            Token::Mark(b'{') => self.object(depth + 1).map(Value::Table).map(Either::Right),
            other => self.expected("value", &other),
        }
    }

    fn array(&mut self, depth: i64) -> Result<Table> {
        let table = self.new_table(depth)?;
        if self.settings.mark_arrays == Switch::On {
            // A shared one would let a script leave something for the next.
            let metatable = self.new_table(depth)?;
            metatable.raw_set(ARRAY_MARK, true)?;
            table.set_metatable(Some(metatable))?;
        }
        for index in 1.. {
            let token = self.token()?;
            if index == 1 && matches!(token, Token::Mark(b']')) {
                break;
            }
            table.raw_set(Value::Integer(index), self.value(token, depth)?)?;
            match self.token()? {
                Token::Mark(b',') => {}
                Token::Mark(b']') => break,
                other => return self.expected("comma or array end", &other),
            }
        }
        Ok(table)
    }

    fn object(&mut self, depth: i64) -> Result<Table> {
        let table = self.new_table(depth)?;
        let mut token = self.token()?;
        if matches!(token, Token::Mark(b'}')) {
            return Ok(table);
        }
        loop {
            let (key, first) = self.key(token)?;
            table.raw_set(key, self.value(first, depth)?)?;
            match self.token()? {
                Token::Mark(b',') => token = self.token()?,
                Token::Mark(b'}') => return Ok(table),
                other => return self.expected("comma or object end", &other),
            }
        }
    }

    fn new_table(&self, depth: i64) -> Result<Table> {
        if depth > self.settings.decode_depth_max.min(NESTING_MAX) {
            return raise(format_args!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            ));
        }
        self.context.lua.create_table()
    }

    /// Returns the key and the first token of its value.
    fn key(&mut self, token: Token<'a>) -> Result<(Element<'a>, Token<'a>)> {
        let Token::String(key) = token else {
            return self.expected("object key string", &token);
        };
        match self.token()? {
            Token::Mark(b':') => Ok((key, self.token()?)),
            other => self.expected("colon", &other),
        }
    }

    fn expected<T>(&self, wanted: &str, token: &Token) -> Result<T> {
        let found = match token {
            Token::String(_) => "T_STRING",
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
        raise(format_args!("Expected {wanted} but found {found} at character {}", at + 1))
    }

    fn token(&mut self) -> Result<Token<'a>> {
        self.context.charge(VALUE_STEPS)?;
        self.at += span(&self.text[self.at..], |byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (length, token) = match rest.first().unwrap_or(&0) {
            0 => (0, Token::End),
            mark @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => (1, Token::Mark(*mark)),
            b'"' => return self.string(),
            _ if rest.starts_with(b"true") => (4, Token::Scalar(Value::Boolean(true))),
            _ if rest.starts_with(b"false") => (5, Token::Scalar(Value::Boolean(false))),
            _ if rest.starts_with(b"null") => (4, Token::Scalar(Value::NULL)),
            first => match number(rest, self.settings.decode_invalid) {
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

    /// Reads a string from its opening quote.
    fn string(&mut self) -> Result<Token<'a>> {
        let mut out = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain_length = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            let (plain, rest) = rest.split_at(plain_length);
            self.context.charge_bytes(out.len(), plain_length)?;
            self.at += plain_length;
            if out.is_empty() && rest.starts_with(b"\"") {
                self.at += 1;
                return self.context.element(plain).map(Token::String);
            }
            out.extend_from_slice(plain);
            let escaped = match rest {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => unicode_escape(rest).ok_or("invalid unicode escape code"),
                [b'\\', ..] => short_escape(rest).ok_or("invalid escape code"),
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
        self.context.string(out).map(Either::Right).map(Token::String)
    }
}

/// Counts the leading bytes that satisfy `accept`.
fn span(text: &[u8], accept: impl Fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| accept(byte)).count()
}

fn hexadecimal(digits: &[u8]) -> Option<f64> {
    let mut sum = 0.0;
    for &digit in digits {
        sum = sum * 16.0 + f64::from(char::from(digit).to_digit(16)?);
    }
    Some(sum)
}

// The following functions read from the start of `text`. They return a length and a value.

/// Reads a backslash and one letter.
fn short_escape(text: &[u8]) -> Option<(usize, char)> {
    let letter = match text.get(1)? {
        literal @ (b'"' | b'\\' | b'/') => char::from(*literal),
        b'b' => '\x08',
        b't' => '\t',
        b'n' => '\n',
        b'f' => '\x0c',
        b'r' => '\r',
        _ => return None,
    };
    Some((2, letter))
}

/// Reads one `\uXXXX`, or two that form a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<(usize, char)> {
    const ESCAPE_BYTES: usize = r"\uXXXX".len();
    let code_unit = |escape: &[u8]| Some(hexadecimal(escape.strip_prefix(br"\u")?)? as u16);
    let code_units = text.chunks_exact(ESCAPE_BYTES).map_while(code_unit);
    let letter = char::decode_utf16(code_units).next()?.ok()?;
    Some((ESCAPE_BYTES * letter.len_utf16(), letter))
}

/// With `decode_invalid`, it also reads `+1`, `01`, `0x1`, `inf`, `infinity` and `nan`.
fn number(text: &[u8], decode_invalid: Switch) -> Option<(usize, f64)> {
    let is_lenient = decode_invalid == Switch::On;
    let (sign, unsigned) = match text {
        [b'-', rest @ ..] => (-1.0, rest),
        [b'+', rest @ ..] if is_lenient => (1.0, rest),
        [b'.', ..] => return None,
        _ => (1.0, text),
    };
    let (length, magnitude) = match unsigned {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] | [b'A'..=b'z', ..] if !is_lenient => return None,
        [b'0', b'x' | b'X', digits @ ..] if digits.first().is_some_and(u8::is_ascii_hexdigit) => {
            let count = span(digits, u8::is_ascii_hexdigit);
            ("0x".len() + count, hexadecimal(&digits[..count])?)
        }
        // `inf` is as long as `nan`.
        [b'A'..=b'z', ..] => float(unsigned, "infinity".len()).or(float(unsigned, "nan".len()))?,
        _ => float(unsigned, decimal_length(unsigned))?,
    };
    let sign_length = text.len() - unsigned.len();
    Some((sign_length + length, magnitude.copysign(sign)))
}

/// Reads exactly `length` bytes.
fn float(text: &[u8], length: usize) -> Option<(usize, f64)> {
    let digits = str::from_utf8(text.get(..length)?).ok()?;
    Some((length, digits.parse().ok()?))
}

/// Measures digits, a fraction and an exponent, each of which may be missing.
fn decimal_length(text: &[u8]) -> usize {
    let skip_digits = |from: usize| from + span(&text[from..], u8::is_ascii_digit);
    let mut end = skip_digits(0);
    if text.get(end) == Some(&b'.') {
        end = skip_digits(end + 1);
    }
    match text[end..] {
        [b'e' | b'E', b'0'..=b'9', ..] => skip_digits(end + 1),
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => skip_digits(end + 2),
        _ => end,
    }
}
