//! Converts between Lua values and the commands and replies of the Redis protocol.

use bytes::Bytes;
use mlua::{IntoLua, Result, Table, Value};
use squall_resp::{Frame, Protocol, format_double};

use crate::native::{Context, VALUE_STEPS, as_number, canonical, to_signed};
use crate::{Outcome, one_line};

const REPLY_DEPTH_MAX: usize = 48;
/// What a value in a reply counts as. `size_of` could differ between builds.
const FRAME_BYTES: usize = 64;

/// Returns the arguments of `redis.call`, or the error reply.
pub(crate) fn to_command(
    context: Context,
    values: &Table,
    count: usize,
) -> Result<Outcome<Vec<Bytes>>> {
    if count == 0 {
        return Ok(Err(Frame::error(
            "ERR Please specify at least one argument for this redis lib call",
        )));
    }
    let (mut arguments, mut held) = (Vec::with_capacity(count), 0);
    for index in 1..=count {
        let value: Value = values.raw_get(index)?;
        let argument = match (&value, as_number(&value)) {
            (Value::String(string), _) => Bytes::copy_from_slice(&string.as_bytes()),
            (_, Some(number)) => format_double(number).into(),
            _ => {
                return Ok(Err(Frame::error(
                    "ERR Lua redis lib command arguments must be strings or integers",
                )));
            }
        };
        context.grow(held, argument.len())?;
        held += argument.len();
        arguments.push(argument);
    }
    Ok(Ok(arguments))
}

/// Makes a table with one field.
pub(crate) fn tagged(context: Context, tag: &str, value: impl IntoLua) -> Result<Value> {
    context.lua.create_table_from([(tag, value)]).map(Value::Table)
}

pub(crate) fn to_lua(context: Context, frame: Frame, protocol: Protocol) -> Result<Value> {
    let is_resp2 = protocol == Protocol::Resp2;
    let array = |count, items: &mut dyn Iterator<Item = Frame>| {
        let table = context.lua.create_table_with_capacity(count, 0)?;
        for (index, item) in (1..).zip(items) {
            context.charge(VALUE_STEPS)?;
            table.raw_seti(index, to_lua(context, item, protocol)?)?;
        }
        Ok(Value::Table(table))
    };
    let map = |tag, pairs: &mut dyn Iterator<Item = (Frame, Frame)>| {
        let table = context.lua.create_table()?;
        for (key, value) in pairs {
            let key = to_lua(context, key, protocol)?;
            if key.is_table() {
                // No data type has such keys, and their order would depend on addresses.
                continue;
            }
            table.raw_set(key, to_lua(context, value, protocol)?)?;
        }
        tagged(context, tag, table)
    };
    match frame {
        Frame::Bulks(..) => to_lua(context, frame.expand(), protocol),
        Frame::Status(text) => tagged(context, "ok", &*text),
        Frame::Error(text) => tagged(context, "err", &*text),
        Frame::Integer(integer) => Ok(Value::Number(integer as f64)),
        Frame::Bulk(bytes) => context.string(bytes),
        Frame::Nil | Frame::NilArray => {
            Ok(if is_resp2 { Value::Boolean(false) } else { Value::Nil })
        }
        Frame::Set(items) if !is_resp2 => {
            map("set", &mut items.into_iter().map(|item| (item, Frame::Boolean(true))))
        }
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            array(items.len(), &mut items.into_iter())
        }
        Frame::Map(pairs) if is_resp2 => {
            array(2 * pairs.len(), &mut pairs.into_iter().flat_map(<[Frame; 2]>::from))
        }
        Frame::Map(pairs) => map("map", &mut pairs.into_iter()),
        Frame::Double(number) if is_resp2 => context.string(format_double(number)),
        Frame::Double(number) => tagged(context, "double", canonical(number)),
        Frame::Boolean(truth) => {
            Ok(if is_resp2 { Value::Integer(truth.into()) } else { Value::Boolean(truth) })
        }
        Frame::BigNumber(digits) if is_resp2 => context.string(digits),
        Frame::BigNumber(digits) => tagged(context, "big_number", digits),
        Frame::Verbatim(bytes) => {
            let text = context.string(bytes.get(4..).unwrap_or_default())?;
            if is_resp2 {
                return Ok(text);
            }
            let fields =
                [("string", text), ("format", context.string(bytes.get(..3).unwrap_or_default())?)];
            tagged(context, "verbatim_string", context.lua.create_table_from(fields)?)
        }
    }
}

/// Converts a script's result. Metamethods do not run.
pub(crate) fn to_reply(context: Context, value: &Value) -> Result<Frame> {
    let protocol = context.state().protocol;
    Reply { context, protocol, bytes: 0 }.value(value, 0)
}

struct Reply<'a> {
    context: Context<'a>,
    protocol: Protocol,
    bytes: usize,
}

impl Reply<'_> {
    fn grow(&mut self, bytes: usize) -> Result<()> {
        self.context.grow(self.bytes, bytes).map(|()| self.bytes += bytes)
    }

    fn copy(&mut self, value: &Value) -> Result<Option<Vec<u8>>> {
        let Some(bytes) = value.as_string().map(|string| string.as_bytes()) else {
            return Ok(None);
        };
        self.grow(bytes.len()).map(|()| Some(bytes.to_vec()))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<Frame> {
        self.grow(FRAME_BYTES)?;
        Ok(match value {
            Value::String(_) => self.copy(value)?.into(),
            Value::Boolean(truth) if self.protocol == Protocol::Resp3 => Frame::Boolean(*truth),
            Value::Boolean(true) => Frame::Integer(1),
            Value::Table(_) if depth == REPLY_DEPTH_MAX => {
                Frame::error("ERR reached lua stack limit")
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            other => as_number(other).map(to_signed).into(),
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Frame> {
        let context = self.context;
        context.charge(7 * VALUE_STEPS)?;
        if let Some(text) = self.copy(&table.raw_get("err")?)? {
            return Ok(Frame::Error(one_line(&text).into()));
        }
        if let Some(text) = self.copy(&table.raw_get("ok")?)? {
            return Ok(Frame::Status(one_line(&text).into()));
        }
        if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Frame::Double(number));
        }
        if let Some(digits) = self.copy(&table.raw_get("big_number")?)? {
            return Ok(Frame::BigNumber(one_line(&digits)));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Some(mut format) = self.copy(&verbatim.raw_get("format")?)?
            && let Some(text) = self.copy(&verbatim.raw_get("string")?)?
        {
            format.resize(3, b' ');
            return Ok(Frame::Verbatim([format, text].join(&b':').into()));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let mut convert =
                |(key, value)| Ok((self.value(&key, depth)?, self.value(&value, depth)?));
            let pairs = context.pairs(&map)?.map(|pair| convert(pair?));
            return pairs.collect::<Result<_>>().map(Frame::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let members = context.pairs(&set)?.map(|pair| self.value(&pair?.0, depth));
            return members.collect::<Result<_>>().map(Frame::Set);
        }
        let items = table.sequence_values().map(|item| self.value(&item?, depth));
        items.collect::<Result<_>>().map(Frame::Array)
    }
}
