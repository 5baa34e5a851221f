//! The functions of `string` that could run for long. `lua/standard.lua` adds those with callbacks.

use std::ops::Range;

use mlua::{MultiValue, Result, Table, Value};

use super::pattern::{Capture, Matcher};
use crate::meter::STEP_BYTES;
use crate::native::{Call, Context, fail, to_unsigned};

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    context.define(table, "find", find)?;
    context.define(table, "gsub", substitute)?;
    context.define(table, "match", |call| {
        let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
        let mut matcher = Matcher::new(**call, &text, &pattern, true);
        matcher
            .search(start(call, &text)?)?
            .map_or_else(no_match, |found| captures(&matcher, &found, 1).collect())
    })?;
    // Takes an offset and whether `^` anchors. Returns the bounds, then what `match` returns.
    context.define(table, "scan", |call| {
        let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
        let mut matcher = Matcher::new(**call, &text, &pattern, !call.value(4).is_nil());
        let found = matcher.search(call.integer(3)? as usize)?;
        found.map_or_else(no_match, |found| {
            bounds(&found).chain(captures(&matcher, &found, 1)).collect()
        })
    })?;
    context.define(table, "rep", |call| {
        let (text, count) = (call.bytes(1)?, call.number(2)? as usize);
        call.grow(0, text.len().saturating_mul(count))?;
        call.string(text.repeat(count))
    })?;
    context.define(table, "format_unsigned", |call| {
        let number = to_unsigned(call.number(1)?);
        Ok(match &*call.bytes(2)? {
            b"o" => format!("{number:o}"),
            b"x" => format!("{number:x}"),
            b"X" => format!("{number:X}"),
            _ => number.to_string(),
        })
    })
}

fn no_match() -> Result<MultiValue> {
    Ok(vec![Value::Nil].into())
}

fn start(call: &Call, text: &[u8]) -> Result<usize> {
    let (position, length) = (call.integer_or(3, 1)?, text.len() as i64);
    Ok(if position < 0 { position + length } else { position - 1 }.clamp(0, length) as usize)
}

fn bounds(found: &Range<usize>) -> impl Iterator<Item = Result<Value>> + use<> {
    [found.start + 1, found.end].into_iter().map(|position| Ok(Value::Number(position as f64)))
}

fn captures(
    matcher: &Matcher,
    found: &Range<usize>,
    count_min: usize,
) -> impl Iterator<Item = Result<Value>> {
    (0..matcher.captures.len().max(count_min)).map(|index| capture(matcher, found, index))
}

/// Without captures, the whole match counts as the first one.
fn capture(matcher: &Matcher, found: &Range<usize>, index: usize) -> Result<Value> {
    match matcher.captures.get(index) {
        Some(Capture::Text(range)) => matcher.context.string(&matcher.text[range.clone()]),
        Some(Capture::Position(at)) => Ok(Value::Number(*at as f64 + 1.0)),
        Some(Capture::Open(_)) => fail("unfinished capture"),
        None if index == 0 => matcher.context.string(&matcher.text[found.clone()]),
        None => fail("invalid capture index"),
    }
}

fn find(call: &Call) -> Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let from = start(call, &text)?;
    let is_plain = !matches!(call.value(4), Value::Nil | Value::Boolean(false))
        || !pattern.iter().take_while(|&&byte| byte != 0).any(|byte| b"^$*+?.([%-".contains(byte));
    if is_plain {
        let offset = memchr::memmem::find(&text[from..], &pattern);
        call.charge(pattern.len() + offset.unwrap_or(text.len() - from) / STEP_BYTES)?;
        return offset
            .map_or_else(no_match, |at| bounds(&(from + at..from + at + pattern.len())).collect());
    }
    let mut matcher = Matcher::new(**call, &text, &pattern, true);
    matcher.search(from)?.map_or_else(no_match, |found| {
        bounds(&found).chain(captures(&matcher, &found, 0)).collect()
    })
}

/// `string.gsub` with a string as the replacement.
fn substitute(call: &Call) -> Result<(Value, i64)> {
    let (text, pattern, count_max) =
        (call.bytes(1)?, call.bytes(2)?, call.integer_or(4, i64::MAX)?);
    let Some(template) = call.coerce(call.value(3))? else {
        return call.bad(3, "string/function/table expected");
    };
    call.grow(0, pattern.len())?;
    let mut matcher = Matcher::new(**call, &text, &pattern, true);
    let count_max = if matcher.is_anchored { count_max.min(1) } else { count_max };
    let (mut out, mut count, mut copied, mut from) = (Vec::new(), 0, 0, 0);
    while count < count_max
        && let Some(found) = matcher.search(from)?
    {
        out.extend_from_slice(&text[copied..found.start]);
        let mut rest = &template[..];
        while let Some(escape) = memchr::memchr(b'%', rest) {
            call.append(&mut out, &rest[..escape])?;
            match rest.get(escape + 1).copied().unwrap_or(0) {
                b'0' => call.append(&mut out, &text[found.clone()])?,
                digit @ b'1'..=b'9' => {
                    let value = capture(&matcher, &found, usize::from(digit - b'1'))?;
                    call.append(&mut out, call.coerce(&value)?.as_deref().unwrap_or_default())?;
                }
                literal => out.push(literal),
            }
            rest = rest.get(escape + 2..).unwrap_or_default();
        }
        call.append(&mut out, rest)?;
        (count, copied, from) = (count + 1, found.end, found.end.max(found.start + 1));
    }
    call.append(&mut out, &text[copied..])?;
    Ok((call.string(out)?, count))
}
