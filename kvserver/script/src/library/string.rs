//! The functions of `string` that could run for long. `lua/standard.lua` adds those with callbacks.

use std::ops::Range;

use mlua::{Either, MultiValue, Result, Table, Value};

use super::format::format;
use super::pattern::{Capture, Caret, Matcher};
use crate::meter::STEP_BYTES;
use crate::native::{Call, Context, Element, Raised, raise, to_unsigned};

/// A pattern without these bytes matches only itself.
const SPECIALS: &[u8] = b"^$*+?.([%-";
/// `gmatch` searches a text up to this length at once, although its caller may need fewer matches.
const EAGER_BYTES_MAX: usize = 4096;
/// Lua's matcher cannot yield, so it repeats only a search whose steps stand for this time.
const REPEATED_SECONDS_MAX: f64 = 0.001;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    context.define(table, "find", find)?;
    context.define(table, "gsub", substitute)?;
    context.define(table, "match", first_match)?;
    context.define(table, "scan", scan)?;
    context.define(table, "rep", repeat)?;
    if context.shared.dialect.has_shortcuts() {
        context.define(table, "format", format)?;
        context.define(table, "all_matches", all_matches)?;
        context.define(table, "search_all", search_all)?;
    }
    context.define(table, "format_unsigned", format_unsigned)
}

/// `string.find(text, pattern [, start [, is_plain]])`.
fn find(call: &Call) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let from = start_offset(call, &text)?;
    let is_plain = !matches!(call.value(4), Value::Nil | Value::Boolean(false));
    if is_plain || !has_specials(&pattern) {
        let distance = memchr::memmem::find(&text[from..], &pattern);
        let searched_bytes = distance.unwrap_or(text.len() - from);
        call.charge(pattern.len() + searched_bytes / STEP_BYTES)?;
        let Some(distance) = distance else { return Ok(no_match()) };
        let start = from + distance;
        return Ok(bounds(&(start..start + pattern.len())));
    }
    let mut matcher = Matcher::new(call.context, &text, &pattern, Caret::Anchor);
    let Some(found) = matcher.search(from)? else { return Ok(no_match()) };
    let mut results = bounds(&found);
    if !matcher.captures.is_empty() {
        push_captures(&matcher, &found, &mut results)?;
    }
    Ok(results)
}

/// As in C, the search ends at a NUL.
fn has_specials(pattern: &[u8]) -> bool {
    pattern.iter().take_while(|&&byte| byte != 0).any(|byte| SPECIALS.contains(byte))
}

/// `string.match(text, pattern [, start])`.
fn first_match(call: &Call) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let from = start_offset(call, &text)?;
    let mut matcher = Matcher::new(call.context, &text, &pattern, Caret::Anchor);
    let Some(found) = matcher.search(from)? else { return Ok(no_match()) };
    let mut results = MultiValue::new();
    push_captures(&matcher, &found, &mut results)?;
    Ok(results)
}

/// `scan(text, pattern, offset [, may_anchor])` returns the bounds, then what `match` returns. It
/// is one round of `gmatch`, or of `gsub` with a callback.
fn scan(call: &Call) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let from = call.integer(3)? as usize;
    let caret = if call.value(4).is_nil() { Caret::Literal } else { Caret::Anchor };
    let mut matcher = Matcher::new(call.context, &text, &pattern, caret);
    let Some(found) = matcher.search(from)? else { return Ok(no_match()) };
    let mut results = bounds(&found);
    push_captures(&matcher, &found, &mut results)?;
    Ok(results)
}

/// `all_matches(text, pattern)` returns a list of what all rounds of `gmatch` return, and the
/// number of values in a round. It returns nil for a long text, and for a call that would fail.
fn all_matches(call: &Call) -> Result<(Option<Table>, usize)> {
    let (Value::String(text), Value::String(pattern)) = (call.value(1), call.value(2)) else {
        return Ok((None, 0));
    };
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    if text.len() > EAGER_BYTES_MAX {
        return Ok((None, 0));
    }
    let mut matcher = Matcher::new(call.context, &text, &pattern, Caret::Literal);
    let mut width = 0;
    let mut ranges = Vec::new();
    let is_valid = try_all(&mut matcher, |matcher, found| {
        width = matcher.captures.len().max(1);
        ranges.extend_from_slice(&matcher.captures);
        if matcher.captures.is_empty() {
            ranges.push(Capture::Text(found));
        }
    })?;
    if !is_valid {
        return Ok((None, 0));
    }
    let element = |capture| -> Result<Element> {
        match capture {
            Capture::Text(range) => call.element(&text[range]),
            Capture::Position(at) | Capture::Open(at) => {
                Ok(Either::Right(Value::Number(at as f64 + 1.0)))
            }
        }
    };
    let list = call.lua.create_table_with_capacity(ranges.len(), 0)?;
    for (index, capture) in (1..).zip(ranges) {
        list.raw_seti(index, element(capture)?)?;
    }
    Ok((Some(list), width))
}

/// `search_all(text, pattern)` charges for the searches and the copies of `gsub`, and returns
/// whether they succeed and are short.
fn search_all(call: &Call) -> Result<bool> {
    let (Value::String(text), Value::String(pattern)) = (call.value(1), call.value(2)) else {
        return Ok(false);
    };
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let start_seconds = call.state().meter.seconds();
    call.charge(text.len())?;
    let mut matcher = Matcher::new(call.context, &text, &pattern, Caret::Anchor);
    let is_valid = try_all(&mut matcher, |_, _| {})?;
    Ok(is_valid && call.state().meter.seconds() - start_seconds <= REPEATED_SECONDS_MAX)
}

/// Visits all matches. Returns false as soon as the pattern proves invalid.
fn try_all(matcher: &mut Matcher, mut visit: impl FnMut(&Matcher, Range<usize>)) -> Result<bool> {
    let mut from = 0;
    loop {
        let found = match matcher.search(from) {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(true),
            Err(error) if error.downcast_ref::<Raised>().is_some() => return Ok(false),
            Err(error) => return Err(error),
        };
        if matcher.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) {
            return Ok(false);
        }
        from = if found.is_empty() { found.end + 1 } else { found.end };
        visit(matcher, found);
        if matcher.is_anchored {
            return Ok(true);
        }
    }
}

fn no_match() -> MultiValue {
    vec![Value::Nil].into()
}

/// Converts the third argument, a position that counts from 1 or backwards from -1.
fn start_offset(call: &Call, text: &[u8]) -> Result<usize> {
    let position = call.integer_or(3, 1)?;
    let length = text.len() as i64;
    let offset = if position < 0 { length + position } else { position - 1 };
    Ok(offset.clamp(0, length) as usize)
}

/// Returns Lua's positions of the first and the last byte.
fn bounds(found: &Range<usize>) -> MultiValue {
    // With room for two captures.
    let mut results = MultiValue::with_capacity(4);
    results.push_back(Value::Number((found.start + 1) as f64));
    results.push_back(Value::Number(found.end as f64));
    results
}

/// Appends all captures, or the whole match if the pattern has none.
fn push_captures(matcher: &Matcher, found: &Range<usize>, results: &mut MultiValue) -> Result<()> {
    for index in 0..matcher.captures.len().max(1) {
        results.push_back(capture(matcher, found, index)?);
    }
    Ok(())
}

/// Without captures, the whole match counts as the first one.
fn capture(matcher: &Matcher, found: &Range<usize>, index: usize) -> Result<Value> {
    match matcher.captures.get(index) {
        Some(Capture::Text(range)) => matcher.context.string(&matcher.text[range.clone()]),
        Some(Capture::Position(at)) => Ok(Value::Number(*at as f64 + 1.0)),
        Some(Capture::Open(_)) => raise("unfinished capture"),
        None if index == 0 => matcher.context.string(&matcher.text[found.clone()]),
        None => raise("invalid capture index"),
    }
}

/// `string.gsub(text, pattern, template [, count_max])`, with a string as the replacement.
fn substitute(call: &Call) -> Result<(Value, i64)> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let mut count_max = call.integer_or(4, i64::MAX)?;
    let Some(template) = call.coerce(call.value(3))? else {
        return call.bad_argument(3, "string/function/table expected");
    };
    call.charge_bytes(0, pattern.len())?;
    let mut matcher = Matcher::new(call.context, &text, &pattern, Caret::Anchor);
    if matcher.is_anchored {
        count_max = count_max.min(1);
    }

    let mut out = Vec::new();
    let mut count = 0;
    // `out` covers the text up to `copied`. After an empty match, the search starts a byte later.
    let mut copied = 0;
    let mut from = 0;
    while count < count_max
        && let Some(found) = matcher.search(from)?
    {
        out.extend_from_slice(&text[copied..found.start]);
        expand(&template, &matcher, &found, &mut out)?;
        count += 1;
        copied = found.end;
        from = if found.is_empty() { found.end + 1 } else { found.end };
    }
    call.append(&mut out, &text[copied..])?;
    Ok((call.string(out)?, count))
}

/// Appends `template`, with the match for `%0` and its captures for `%1` to `%9`.
fn expand(
    mut template: &[u8],
    matcher: &Matcher,
    found: &Range<usize>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let context = matcher.context;
    while let Some(escape) = memchr::memchr(b'%', template) {
        context.append(out, &template[..escape])?;
        // After a final `%`, Lua 5.1 copies the NUL that ends the string.
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => context.append(out, &matcher.text[found.clone()])?,
            digit @ b'1'..=b'9' => {
                let value = capture(matcher, found, usize::from(digit - b'1'))?;
                context.append(out, context.coerce(&value)?.as_deref().unwrap_or_default())?;
            }
            literal => out.push(literal),
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    context.append(out, template)
}

/// `string.rep(text, count)`.
fn repeat(call: &Call) -> Result<Value> {
    let text = call.bytes(1)?;
    let count = call.number(2)? as usize;
    // The limit applies before the buffer exists.
    call.charge_bytes(0, text.len().saturating_mul(count))?;
    call.string(text.repeat(count))
}

/// `format_unsigned(number, letter)` does `%o`, `%x`, `%X` and `%u` for a number out of range.
fn format_unsigned(call: &Call) -> Result<String> {
    let number = to_unsigned(call.number(1)?);
    Ok(match &*call.bytes(2)? {
        b"o" => format!("{number:o}"),
        b"x" => format!("{number:x}"),
        b"X" => format!("{number:X}"),
        _ => number.to_string(),
    })
}
