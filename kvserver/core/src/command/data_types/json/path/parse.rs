//! Parses a path, in one pass.
//!
//! ```text
//! segment   .name  .*  ..name  ..*  [bracket]  .[bracket]  ..[bracket]
//! bracket   *   1,-2   'a',"b"   start:end:stride   ?condition
//! condition term   term operator term   (condition)   joined by && and ||
//! term      @segments   $segments   number   string   true   false   null
//! ```
//!
//! Spaces may stand between any two tokens. The older syntax omits the `$`, and may omit the first
//! dot.

use alloc::borrow::Cow;

use super::{Condition, Operator, Path, PathText, Segment, Selector, Term};
use crate::command::data_types::json::NOT_UTF_8;
use crate::command::prelude::*;
use crate::store::types::json::{Node, Number};

const TEXT_BYTES_MAX: usize = 256 << 10;
/// How deep filters and parentheses may nest. It bounds every recursion over a path.
const DEPTH_MAX: usize = 32;

/// Each before those that are its beginning.
const OPERATORS: [(&str, Operator); 7] = [
    (">=", Operator::GreaterOrEqual),
    (">", Operator::Greater),
    ("<=", Operator::LessOrEqual),
    ("<", Operator::Less),
    ("==", Operator::Equal),
    ("!=", Operator::Unequal),
    ("=~", Operator::Matches),
];

pub(super) fn parse(text: PathText) -> Parsed<Path> {
    if text.is_root() {
        return Ok(Path::default());
    }
    let length = text.0.len();
    ensure!(
        length <= TEXT_BYTES_MAX,
        error!("ERR the path has {length} bytes, the limit is {TEXT_BYTES_MAX}")
    );
    ensure!(str::from_utf8(text.0).is_ok(), NOT_UTF_8);
    let mut parser = Parser { rest: text.0, depth: 0 };
    parser.whole(text.is_legacy()).map_err(|Expected(what)| {
        error!("Error occurred at position {}, expected {what}", length - parser.rest.len())
    })
}

struct Expected(&'static str);

type Step<T> = Result<T, Expected>;

struct Parser<'a> {
    rest: &'a [u8],
    /// The number of open conditions.
    depth: usize,
}

impl<'a> Parser<'a> {
    fn whole(&mut self, is_legacy: bool) -> Step<Path<'a>> {
        let mut path = Path::default();
        if !is_legacy {
            self.take("$");
        } else if !self.rest.starts_with(b".") {
            path.segments.push(Segment { descends: false, selector: self.after_dot()? });
        }
        self.segments(&mut path)?;
        if self.peek().is_none() { Ok(path) } else { Err(Expected("'.' or '['")) }
    }

    fn segments(&mut self, path: &mut Path<'a>) -> Step<()> {
        loop {
            let descends = self.take("..");
            if !descends && !self.take(".") && self.peek() != Some(b'[') {
                return Ok(());
            }
            path.segments.push(Segment { descends, selector: self.after_dot()? });
        }
    }

    fn after_dot(&mut self) -> Step<Selector<'a>> {
        if !self.take("[") {
            return self.name_or_star().ok_or(Expected("a name, '*' or '['"));
        }
        let selector = self.bracket()?;
        if self.take("]") { Ok(selector) } else { Err(Expected("']'")) }
    }

    fn name_or_star(&mut self) -> Option<Selector<'a>> {
        if self.take("*") {
            return Some(Selector::All);
        }
        let name = self.take_while(|it| it.is_ascii_alphanumeric() || b"-_`~+#%$^/:".contains(it));
        (!name.is_empty()).then_some(Selector::Name(name.into()))
    }

    fn bracket(&mut self) -> Step<Selector<'a>> {
        if self.take("*") {
            return Ok(Selector::All);
        }
        if self.take("?") {
            return self.condition().map(Selector::Filter);
        }
        if matches!(self.peek(), Some(b'\'' | b'"')) {
            let mut names = self.list(",", Self::string)?;
            return Ok(match names.len() {
                1 => Selector::Name(names.remove(0)),
                _ => Selector::Names(names),
            });
        }
        let first = self.index();
        if self.take(":") {
            return self.slice(first.unwrap_or(0));
        }
        let mut indexes = vec![first.ok_or(Expected("an index, a quoted name, '*' or '?'"))?];
        while self.take(",") {
            indexes.push(self.index().ok_or(Expected("an index"))?);
        }
        Ok(Selector::Indexes(indexes))
    }

    fn slice(&mut self, start: i64) -> Step<Selector<'a>> {
        let end = self.index().unwrap_or(i64::MAX);
        let stride = if self.take(":") { self.index().unwrap_or(1) } else { 1 };
        ensure!(stride > 0, Expected("a step above 0"));
        Ok(Selector::Slice { start, end, stride: stride as usize })
    }

    /// An index beyond `i64` counts as the nearest one.
    fn index(&mut self) -> Option<i64> {
        let text = self.integer_text()?;
        Some(text.parse().unwrap_or(if text.starts_with('-') { i64::MIN } else { i64::MAX }))
    }

    /// Takes an integer without leading zeros.
    fn integer_text(&mut self) -> Option<&'a str> {
        let sign_bytes = usize::from(self.peek()? == b'-');
        let digits = match &self.rest[sign_bytes..] {
            [b'0', ..] => 1,
            rest => rest.iter().take_while(|byte| byte.is_ascii_digit()).count(),
        };
        str::from_utf8((digits > 0).then(|| self.rest.split_off(..sign_bytes + digits))??).ok()
    }

    /// A backslash precedes a backslash or the closing quote, and nothing else.
    fn string(&mut self) -> Step<Cow<'a, [u8]>> {
        let Some(quote @ (b'\'' | b'"')) = self.peek() else { return Err(Expected("a quote")) };
        self.rest = &self.rest[1..];
        let is_plain = |byte: &u8| *byte != quote && *byte != b'\\';
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        loop {
            match *self.rest {
                [b'\\', escaped, ref rest @ ..] if !is_plain(&escaped) => {
                    self.rest = rest;
                    text.to_mut().push(escaped);
                    text.to_mut().extend(self.take_while(is_plain));
                }
                [b'\\', ..] => return Err(Expected("'\\' or the quote after a backslash")),
                [_quote, ref rest @ ..] => {
                    self.rest = rest;
                    return Ok(text);
                }
                [] => return Err(Expected("the closing quote")),
            }
        }
    }

    fn condition(&mut self) -> Step<Condition<'a>> {
        ensure!(self.depth < DEPTH_MAX, Expected("at most 32 levels of filters and parentheses"));
        self.depth += 1;
        let join = |mut parts: Vec<_>, many: fn(_) -> _| match parts.len() {
            1 => parts.remove(0),
            _ => many(parts),
        };
        let conjunction = |own: &mut Self| Ok(join(own.list("&&", Self::test)?, Condition::All));
        let condition = join(self.list("||", conjunction)?, Condition::Any);
        self.depth -= 1;
        Ok(condition)
    }

    fn test(&mut self) -> Step<Condition<'a>> {
        if self.take("(") {
            let inner = self.condition()?;
            return if self.take(")") { Ok(inner) } else { Err(Expected("')'")) };
        }
        let left = self.term()?;
        Ok(match OPERATORS.into_iter().find(|(token, _)| self.take(token)) {
            Some((_, operator)) => Condition::Compare(left, operator, self.term()?),
            None => Condition::Exists(left),
        })
    }

    fn term(&mut self) -> Step<Term<'a>> {
        Ok(match self.peek() {
            Some(b'\'' | b'"') => Term::String(self.string()?),
            _ if self.take("@") => Term::Relative(self.inner_path()?),
            _ if self.take("$") => Term::Absolute(self.inner_path()?),
            _ if self.take("true") => Term::Constant(Node::Boolean(true)),
            _ if self.take("false") => Term::Constant(Node::Boolean(false)),
            _ if self.take("null") => Term::Constant(Node::Null),
            _ => Term::Constant(Node::Number(self.number().ok_or(Expected("a path or a value"))?)),
        })
    }

    /// Here the first name needs no dot.
    fn inner_path(&mut self) -> Step<Path<'a>> {
        let first = self.name_or_star().map(|selector| Segment { descends: false, selector });
        let mut path = Path { segments: first.into_iter().collect() };
        self.segments(&mut path).map(|()| path)
    }

    /// A number has no exponent.
    fn number(&mut self) -> Option<Number> {
        self.peek();
        let start = self.rest;
        self.integer_text()?;
        if let [b'.', b'0'..=b'9', ..] = self.rest {
            self.rest = &self.rest[1..];
            self.take_while(u8::is_ascii_digit);
        }
        let text = str::from_utf8(&start[..start.len() - self.rest.len()]).ok()?;
        let float = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    fn list<T>(&mut self, separator: &str, item: impl Fn(&mut Self) -> Step<T>) -> Step<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Skips spaces, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| *byte == b' ');
        self.rest.first().copied()
    }

    /// Skips spaces, and takes `token` if it is next.
    fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_wanted: impl Fn(&u8) -> bool) -> &'a [u8] {
        let (taken, rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| is_wanted(it)).count());
        self.rest = rest;
        taken
    }
}
