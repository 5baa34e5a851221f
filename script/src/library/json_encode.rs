//! `cjson.encode`. Strings are bytes, not UTF-8, and numbers have at most 14 digits.

use mlua::{Result, Table, Value};
use squall_resp::format_digits;

use super::NESTING_MAX;
use super::json::{JsonSettings, Switch};
use crate::native::{Call, Context, as_number, fail, type_name};

pub(super) fn encode(call: &Call) -> Result<Value> {
    call.require(call.count() == 1, 1, "expected 1 argument")?;
    let mut encoder = Encoder { context: **call, settings: call.state().json, out: Vec::new() };
    encoder.value(call.value(1), 0)?;
    call.string(encoder.out)
}

struct Encoder<'a> {
    context: Context<'a>,
    settings: JsonSettings,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn put(&mut self, text: &str) -> Result<()> {
        self.context.append(&mut self.out, text.as_bytes())
    }

    fn value(&mut self, value: &Value, depth: i64) -> Result<()> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.put("null"),
            Value::Boolean(truth) => self.put(if *truth { "true" } else { "false" }),
            Value::Integer(integer) => self.number(*integer as f64),
            Value::Number(number) => self.number(*number),
            Value::String(string) => self.string(&string.as_bytes()),
            Value::Table(_) if depth >= self.settings.encode_depth.min(NESTING_MAX) => {
                fail(format_args!("Cannot serialise, excessive nesting ({})", depth + 1))
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth + 1),
                length => self.array(table, length, depth + 1),
            },
            other => cannot(type_name(other), "type not supported"),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid {
            _ if number.is_finite() => {
                self.put(&format_digits(number, self.settings.precision as i32))
            }
            Switch::Off => cannot("number", "must not be NaN or Inf"),
            Switch::On => self.put(&number.to_string().to_ascii_lowercase()),
            Switch::Null => self.put("null"),
        }
    }

    fn string(&mut self, string: &[u8]) -> Result<()> {
        self.out.push(b'"');
        for piece in string.chunks(4096) {
            self.context.grow(self.out.len(), piece.len())?;
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    8..=10 | 12 | 13 => self.out.extend([b'\\', b"btn fr"[usize::from(byte - 8)]]),
                    ..32 | 127 => self.put(&format!("\\u{byte:04x}"))?,
                    _ => self.out.push(byte),
                }
            }
        }
        self.put("\"")
    }

    /// Returns 0 for a table that becomes an object.
    fn array_length(&self, table: &Table) -> Result<i64> {
        let (mut length, mut count) = (0, 0);
        for pair in self.context.pairs(table)? {
            match as_number(&pair?.0) {
                Some(index) if index >= 1.0 && index.fract() == 0.0 && index <= i32::MAX.into() => {
                    length = length.max(index as i64)
                }
                _ => return Ok(0),
            }
            count += 1;
        }
        let JsonSettings { sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        match sparse_convert {
            _ if sparse_ratio == 0 || length <= sparse_safe.max(count * sparse_ratio) => Ok(length),
            Switch::Off => cannot("table", "excessively sparse array"),
            _ => Ok(0),
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: i64) -> Result<()> {
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.put("]")
    }

    fn object(&mut self, table: &Table, depth: i64) -> Result<()> {
        let context = self.context;
        self.out.push(b'{');
        for pair in context.pairs(table)? {
            let (key, value) = pair?;
            self.key(&key)?;
            self.value(&value, depth)?;
            self.out.push(b',');
        }
        self.out.pop_if(|last| *last == b',');
        self.put("}")
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, as_number(key)) {
            (Value::String(string), _) => {
                self.string(&string.as_bytes()).map(|()| self.out.push(b':'))
            }
            (_, Some(number)) => {
                self.out.push(b'"');
                self.number(number)?;
                self.put("\":")
            }
            _ => cannot(type_name(key), "table key must be a number or string"),
        }
    }
}

fn cannot<T>(kind: &str, reason: &str) -> Result<T> {
    fail(format_args!("Cannot serialise {kind}: {reason}"))
}
