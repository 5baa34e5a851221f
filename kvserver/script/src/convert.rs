//! Converts between Lua values and the commands and replies of the Redis protocol.
//!
//! The rules are those of Redis's `script_lua.c`. A table with a single field such as `ok`, `err`
//! or `map` stands for a type that Lua lacks.

use bytes::Bytes;
use mlua::{BString, Either, IntoLua, Result, Table, Value};
use squall_resp::{Frame, Protocol, format_double, format_short};

use crate::native::{Context, VALUE_STEPS, as_number, canonical, to_signed};
use crate::{Outcome, one_line};

const REPLY_DEPTH_MAX: usize = 48;
/// What a value in a reply counts as. `size_of` could differ between builds.
const FRAME_BYTES: usize = 64;
/// For the seven fields that can give a table in a reply its type.
const TABLE_STEPS: usize = 7 * VALUE_STEPS;
/// A verbatim string starts with a format of this length, such as `txt`, and a colon.
const FORMAT_BYTES: usize = 3;

/// An argument of `redis.call`.
pub(crate) type Word = Either<BString, Value>;

/// Returns the arguments of `redis.call`, or the error reply.
pub(crate) fn to_command(
    context: Context,
    words: impl Iterator<Item = Result<Word>>,
) -> Result<Outcome<Vec<Bytes>>> {
    let mut arguments = Vec::with_capacity(words.size_hint().0);
    let mut total_bytes = 0;
    for word in words {
        let word = word?;
        let number = word.as_ref().right().and_then(as_number);
        let argument = match (word, number) {
            (Word::Left(bytes), _) => Vec::from(bytes).into(),
            (Word::Right(Value::String(string)), _) => Bytes::copy_from_slice(&string.as_bytes()),
            // Redis 8 passes a whole number as an integer, which has no sign of zero.
            (_, Some(0.0)) if context.shared.dialect.follows_redis_8() => "0".into(),
            (_, Some(number)) => double_text(context, number).into(),
            _ => {
                return Ok(Err(Frame::error(
                    "ERR Lua redis lib command arguments must be strings or integers",
                )));
            }
        };
        context.charge_bytes(total_bytes, argument.len())?;
        total_bytes += argument.len();
        arguments.push(argument);
    }
    if arguments.is_empty() {
        return Ok(Err(Frame::error(
            "ERR Please specify at least one argument for this redis lib call",
        )));
    }
    Ok(Ok(arguments))
}

fn double_text(context: Context, number: f64) -> String {
    if context.shared.dialect.follows_redis_8() {
        format_short(number)
    } else {
        format_double(number)
    }
}

/// Makes a table with one field.
pub(crate) fn tagged(context: Context, tag: &str, value: impl IntoLua) -> Result<Value> {
    context.lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts the reply to `redis.call`. In RESP2 a script sees only the types of that protocol.
pub(crate) fn to_lua(context: Context, frame: Frame, protocol: Protocol) -> Result<Value> {
    let is_resp2 = protocol == Protocol::Resp2;
    match frame {
        Frame::Bulks(..) => to_lua(context, frame.expand(), protocol),
        Frame::Status(text) => tagged(context, "ok", &*text),
        Frame::Error(text) => tagged(context, "err", &*text),
        Frame::Integer(integer) => Ok(Value::Number(integer as f64)),
        Frame::Bulk(bytes) => context.string(bytes),
        Frame::Nil | Frame::NilArray if is_resp2 => Ok(Value::Boolean(false)),
        Frame::Nil | Frame::NilArray => Ok(Value::Nil),
        Frame::Set(members) if !is_resp2 => {
            let pairs = members.into_iter().map(|member| (member, Frame::Boolean(true)));
            tagged(context, "set", map_to_lua(context, pairs, protocol)?)
        }
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            array_to_lua(context, items.len(), items, protocol)
        }
        Frame::Map(pairs) if is_resp2 => {
            let count = 2 * pairs.len();
            let items = pairs.into_iter().flat_map(|(key, value)| [key, value]);
            array_to_lua(context, count, items, protocol)
        }
        Frame::Map(pairs) => tagged(context, "map", map_to_lua(context, pairs, protocol)?),
        Frame::Double(number) if is_resp2 => context.string(double_text(context, number)),
        Frame::Double(number) => tagged(context, "double", canonical(number)),
        Frame::Boolean(truth) if is_resp2 => Ok(Value::Integer(truth.into())),
        Frame::Boolean(truth) => Ok(Value::Boolean(truth)),
        Frame::BigNumber(digits) if is_resp2 => context.string(digits),
        Frame::BigNumber(digits) => tagged(context, "big_number", digits),
        Frame::Verbatim(bytes) => {
            let text = context.string(bytes.get(FORMAT_BYTES + 1..).unwrap_or_default())?;
            if is_resp2 {
                return Ok(text);
            }
            let format = context.string(bytes.get(..FORMAT_BYTES).unwrap_or_default())?;
            let fields = context.lua.create_table_from([("string", text), ("format", format)])?;
            tagged(context, "verbatim_string", fields)
        }
    }
}

fn array_to_lua(
    context: Context,
    count: usize,
    items: impl IntoIterator<Item = Frame>,
    protocol: Protocol,
) -> Result<Value> {
    let table = context.lua.create_table_with_capacity(count, 0)?;
    for (index, item) in (1..).zip(items) {
        context.charge(VALUE_STEPS)?;
        match item {
            Frame::Bulk(bytes) => table.raw_seti(index, context.element(&bytes)?)?,
            item => table.raw_seti(index, to_lua(context, item, protocol)?)?,
        }
    }
    Ok(Value::Table(table))
}

fn map_to_lua(
    context: Context,
    pairs: impl IntoIterator<Item = (Frame, Frame)>,
    protocol: Protocol,
) -> Result<Table> {
    let table = context.lua.create_table()?;
    for (key, value) in pairs {
        let key = to_lua(context, key, protocol)?;
        if key.is_table() {
            // No data type has such keys, and their order would depend on addresses.
            continue;
        }
        table.raw_set(key, to_lua(context, value, protocol)?)?;
    }
    Ok(table)
}

/// Converts a script's result. Metamethods do not run.
pub(crate) fn to_reply(context: Context, value: &Value) -> Result<Frame> {
    let protocol = context.state().protocol;
    ReplyBuilder { context, protocol, bytes: 0 }.value(value, 0)
}

struct ReplyBuilder<'a> {
    context: Context<'a>,
    protocol: Protocol,
    /// The size of the reply so far, which the memory limit bounds.
    bytes: usize,
}

impl ReplyBuilder<'_> {
    fn charge_bytes(&mut self, bytes: usize) -> Result<()> {
        self.context.charge_bytes(self.bytes, bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Returns `None` for a value of another type.
    fn copy_string(&mut self, value: &Value) -> Result<Option<Vec<u8>>> {
        let Some(bytes) = value.as_string().map(|string| string.as_bytes()) else {
            return Ok(None);
        };
        self.charge_bytes(bytes.len())?;
        Ok(Some(bytes.to_vec()))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<Frame> {
        self.charge_bytes(FRAME_BYTES)?;
        Ok(match value {
            Value::String(_) => self.copy_string(value)?.into(),
            Value::Boolean(truth) if self.protocol == Protocol::Resp3 => Frame::Boolean(*truth),
            Value::Boolean(true) => Frame::Integer(1),
            Value::Table(_) if depth == REPLY_DEPTH_MAX => {
                Frame::error("ERR reached lua stack limit")
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            // Everything but a number becomes nil.
            other => as_number(other).map(to_signed).into(),
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Frame> {
        self.context.charge(TABLE_STEPS)?;
        if let Some(text) = self.copy_string(&table.raw_get("err")?)? {
            return Ok(Frame::Error(one_line(&text).into()));
        }
        if let Some(text) = self.copy_string(&table.raw_get("ok")?)? {
            return Ok(Frame::Status(one_line(&text).into()));
        }
        if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Frame::Double(number));
        }
        if let Some(digits) = self.copy_string(&table.raw_get("big_number")?)? {
            return Ok(Frame::BigNumber(one_line(&digits)));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Some(mut format) = self.copy_string(&verbatim.raw_get("format")?)?
            && let Some(text) = self.copy_string(&verbatim.raw_get("string")?)?
        {
            format.resize(FORMAT_BYTES, b' ');
            return Ok(Frame::Verbatim([format, text].join(&b':').into()));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            return self.map(&map, depth);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            return self.set(&set, depth);
        }
        self.array(table, depth)
    }

    fn map(&mut self, table: &Table, depth: usize) -> Result<Frame> {
        let context = self.context;
        let mut pairs = Vec::new();
        for pair in context.pairs(table)? {
            let (key, value) = pair?;
            pairs.push((self.value(&key, depth)?, self.value(&value, depth)?));
        }
        Ok(Frame::Map(pairs))
    }

    fn set(&mut self, table: &Table, depth: usize) -> Result<Frame> {
        let context = self.context;
        let mut members = Vec::new();
        for pair in context.pairs(table)? {
            let (member, _value) = pair?;
            members.push(self.value(&member, depth)?);
        }
        Ok(Frame::Set(members))
    }

    /// The array ends at the first nil.
    fn array(&mut self, table: &Table, depth: usize) -> Result<Frame> {
        let mut items = Vec::new();
        for item in table.sequence_values() {
            items.push(self.value(&item?, depth)?);
        }
        Ok(Frame::Array(items))
    }
}
