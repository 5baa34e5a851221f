//! Turns the syntax in a command's row into the arguments of `COMMAND DOCS`, from which `redis-cli`
//! makes its hints.
//!
//! `[…]` is optional, `<…>` groups, `|` separates alternatives, and `...` repeats the word before
//! it, or the square brackets that it ends. A word without a lower-case letter is a keyword.

use std::iter::Peekable;
use std::str::SplitWhitespace;

use squall_resp::Frame;

use super::status_set;

/// The tokens that need no spaces around them.
const PUNCTUATION: [&str; 5] = ["[", "]", "<", ">", "|"];
const ELLIPSIS: &str = "...";
const ENDS_OF_SEQUENCE: [&str; 4] = ["]", ">", "|", ELLIPSIS];

type Tokens<'a> = Peekable<SplitWhitespace<'a>>;

struct Argument<'a> {
    name: &'a str,
    kind: Kind,
    flags: Vec<&'static str>,
    /// Empty unless the kind is a group.
    parts: Vec<Argument<'a>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Key,
    String,
    Keyword,
    /// A group whose parts follow each other.
    Block,
    /// A group of alternatives.
    OneOf,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Key => "key",
            Kind::String => "string",
            Kind::Keyword => "pure-token",
            Kind::Block => "block",
            Kind::OneOf => "oneof",
        }
    }
}

pub fn describe_arguments(syntax: &str) -> Frame {
    let mut spaced = syntax.to_owned();
    for token in PUNCTUATION {
        spaced = spaced.replace(token, &format!(" {token} "));
    }
    Frame::array(parse_sequence(&mut spaced.split_whitespace().peekable()))
}

/// Parses arguments up to the end of the tokens, of their brackets or of an alternative.
fn parse_sequence<'a>(tokens: &mut Tokens<'a>) -> Vec<Argument<'a>> {
    let mut arguments = Vec::new();
    while let Some(token) = tokens.next_if(|token| !ENDS_OF_SEQUENCE.contains(token)) {
        let mut argument = match token {
            "[" | "<" => parse_brackets(tokens),
            word => Argument::word(word),
        };
        // In `[a b ...]` the ellipsis belongs to the brackets, and not to `b`.
        let next_is_last_in_brackets = tokens.clone().nth(1) == Some("]");
        if !next_is_last_in_brackets && tokens.next_if_eq(&ELLIPSIS).is_some() {
            argument.flags.push("multiple");
        }
        arguments.push(argument);
    }
    arguments
}

/// Parses what follows an opening bracket, including the closing one.
fn parse_brackets<'a>(tokens: &mut Tokens<'a>) -> Argument<'a> {
    let mut alternatives = vec![Argument::group(Kind::Block, parse_sequence(tokens))];
    while tokens.next_if_eq(&"|").is_some() {
        alternatives.push(Argument::group(Kind::Block, parse_sequence(tokens)));
    }
    let mut argument = Argument::group(Kind::OneOf, alternatives);
    if tokens.next_if_eq(&ELLIPSIS).is_some() {
        argument.flags.push("multiple");
    }
    if tokens.next() == Some("]") {
        argument.flags.push("optional");
    }
    argument
}

impl<'a> Argument<'a> {
    fn word(name: &'a str) -> Self {
        let kind = match name {
            "key" => Kind::Key,
            _ if name.contains(char::is_lowercase) => Kind::String,
            _ => Kind::Keyword,
        };
        Self { name, kind, flags: Vec::new(), parts: Vec::new() }
    }

    /// A group of one part is that part.
    fn group(kind: Kind, mut parts: Vec<Self>) -> Self {
        if parts.len() == 1 {
            return parts.remove(0);
        }
        Self { name: kind.name(), kind, flags: Vec::new(), parts }
    }
}

impl From<Argument<'_>> for Frame {
    fn from(Argument { name, kind, flags, parts }: Argument) -> Frame {
        let mut fields = vec![("name", name.to_lowercase().into()), ("type", kind.name().into())];
        if kind == Kind::Keyword {
            fields.push(("token", name.into()));
        }
        if !flags.is_empty() {
            fields.push(("flags", status_set(flags)));
        }
        if !parts.is_empty() {
            fields.push(("arguments", Frame::array(parts)));
        }
        Frame::fields(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ellipsis_repeats_a_word_or_its_square_brackets() {
        let mut tokens = "key ... [ NX | XX ] [ field value ... ]".split_whitespace().peekable();
        let arguments = parse_sequence(&mut tokens);
        let shapes: Vec<_> =
            arguments.iter().map(|each| (each.name, &each.flags[..], each.parts.len())).collect();
        assert_eq!(
            shapes,
            [
                ("key", &["multiple"][..], 0),
                ("oneof", &["optional"], 2),
                ("block", &["multiple", "optional"], 2),
            ]
        );
    }
}
