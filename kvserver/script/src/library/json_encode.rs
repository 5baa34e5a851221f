//! `cjson.encode`. Strings are bytes, not UTF-8, and numbers have at most 14 digits.

use mlua::{Result, Table, Value};
use squall_resp::format_digits;

use super::NESTING_MAX;
use super::json::{ARRAY_MARK, JsonSettings, Switch};
use crate::native::{Call, Context, as_number, raise, type_name};

/// A string is charged in pieces of this size, so that a long one can be stopped.
const PIECE_BYTES: usize = 4096;

pub(super) fn encode(call: &Call) -> Result<Value> {
    call.require(call.count() == 1, 1, "expected 1 argument")?;
    let mut encoder = Encoder {
        context: call.context,
        settings: call.state().json,
        out: Vec::with_capacity(128),
    };
    encoder.value(call.value(1), 0)?;
    call.string(encoder.out)
}

struct Encoder<'a> {
    context: Context<'a>,
    settings: JsonSettings,
    /// [`Encoder::put`] charges for what it adds. Punctuation that is pushed directly is free.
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
            Value::Table(_) if depth >= self.settings.encode_depth_max.min(NESTING_MAX) => {
                raise(format_args!("Cannot serialise, excessive nesting ({})", depth + 1))
            }
            Value::Table(table) if self.is_marked_as_array(table)? => match table.raw_len() {
                0 => self.put("[]"),
                length => self.array(table, length as i64, depth + 1),
            },
            Value::Table(table) => match self.array_length(table)? {
                None => self.object(table, depth + 1),
                Some(length) => self.array(table, length, depth + 1),
            },
            other => cannot_serialise(type_name(other), "type not supported"),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if number.is_finite() {
            return self.put(&format_digits(number, self.settings.precision as i32));
        }
        match self.settings.encode_invalid {
            Switch::Off => cannot_serialise("number", "must not be NaN or Inf"),
            Switch::On => self.put(&number.to_string().to_ascii_lowercase()),
            Switch::Null => self.put("null"),
        }
    }

    fn string(&mut self, string: &[u8]) -> Result<()> {
        self.out.push(b'"');
        for piece in string.chunks(PIECE_BYTES) {
            self.context.charge_bytes(self.out.len(), piece.len())?;
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    b'\x08' => self.out.extend(b"\\b"),
                    b'\t' => self.out.extend(b"\\t"),
                    b'\n' => self.out.extend(b"\\n"),
                    b'\x0c' => self.out.extend(b"\\f"),
                    b'\r' => self.out.extend(b"\\r"),
                    _ if byte.is_ascii_control() => self.put(&format!("\\u{byte:04x}"))?,
                    _ => self.out.push(byte),
                }
            }
        }
        self.put("\"")
    }

    fn is_marked_as_array(&self, table: &Table) -> Result<bool> {
        if !self.context.shared.dialect.follows_redis_8() {
            return Ok(false);
        }
        table.metatable().map_or(Ok(false), |metatable| metatable.raw_get(ARRAY_MARK))
    }

    /// Returns the highest index, or `None` for a table that becomes an object, like an empty one.
    fn array_length(&self, table: &Table) -> Result<Option<i64>> {
        let mut length = 0;
        let mut count = 0;
        for pair in self.context.pairs(table)? {
            let (key, _) = pair?;
            let Some(index) = array_index(&key) else { return Ok(None) };
            length = length.max(index);
            count += 1;
        }
        let JsonSettings { sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && length > sparse_safe && length > count * sparse_ratio;
        if is_sparse && sparse_convert == Switch::Off {
            return cannot_serialise("table", "excessively sparse array");
        }
        Ok(if is_sparse || count == 0 { None } else { Some(length) })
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
                self.string(&string.as_bytes())?;
                self.out.push(b':');
                Ok(())
            }
            (_, Some(number)) => {
                self.out.push(b'"');
                self.number(number)?;
                self.put("\":")
            }
            _ => cannot_serialise(type_name(key), "table key must be a number or string"),
        }
    }
}

fn array_index(key: &Value) -> Option<i64> {
    let number = as_number(key)?;
    let is_index = number.fract() == 0.0 && (1.0..=f64::from(i32::MAX)).contains(&number);
    is_index.then_some(number as i64)
}

fn cannot_serialise<T>(kind: &str, reason: &str) -> Result<T> {
    raise(format_args!("Cannot serialise {kind}: {reason}"))
}
