//! Reads and writes the text of a transcript. Writing keeps comments and empty lines.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use squall_resp::{Protocol, split_inline};

const COLUMNS_MAX: usize = 100;
/// Starts a line that continues the previous one.
const INDENT: &str = "    ";

pub struct Transcript {
    pub sections: Vec<Section>,
    /// The comments after the last step.
    trailer: String,
}

/// Steps that run on one new server.
pub struct Section {
    /// It runs once in each. The replies in the file are those of the first.
    pub protocols: &'static [Protocol],
    /// Applies to each step that has no mark of its own.
    source: Source,
    pub steps: Vec<Step>,
}

pub struct Step {
    /// The comments, empty lines and headings before it.
    preamble: String,
    /// Counts from 1.
    pub line: usize,
    /// The marks and the command, as written.
    pub request: String,
    pub action: Action,
    pub client: usize,
    pub source: Source,
    /// `@sorted`: the order of the reply's elements does not count.
    pub is_sorted: bool,
    /// `None` until it is recorded.
    pub reply: Option<Expected>,
    /// Present only where it does not follow from `reply`.
    pub resp2_reply: Option<Expected>,
}

/// The server from which a reply is recorded. Each also runs the steps of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Redis,
    /// `@valkey`
    Valkey,
    /// `@squall`
    Squall,
}

pub enum Action {
    /// Sends a command and receives its reply.
    Call(Vec<Bytes>),
    /// `@send`: does not wait for a reply.
    Send(Vec<Bytes>),
    Receive,
    Sleep(Duration),
}

#[derive(Clone)]
pub enum Expected {
    /// After `=>`. The recorder writes it.
    Exactly(String),
    /// After `=~`. The recorder keeps it.
    Pattern(String),
}

impl Transcript {
    /// An error starts with the number of the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut sections = Vec::new();
        let mut preamble = String::new();
        let mut lines = text.lines().zip(1..).peekable();
        while let Some((line, number)) = lines.next() {
            let at_line = |error| format!("{number}: {error}");
            let heading = line.strip_prefix("== ");
            if let Some(heading) = heading {
                sections.push(Section::parse(heading).map_err(at_line)?);
            }
            if heading.is_some() || line.is_empty() || line.starts_with('#') {
                preamble += line;
                preamble.push('\n');
                continue;
            }
            let mut joined = line.to_owned();
            while let Some((more, _)) = lines.next_if(|(next, _)| next.starts_with(INDENT)) {
                joined.push(' ');
                joined += more.trim();
            }
            let Some(section) = sections.last_mut() else {
                return Err(at_line("a command needs a `== heading` above it".into()));
            };
            let mut step = Step::parse(&joined, number).map_err(at_line)?;
            step.preamble = std::mem::take(&mut preamble);
            step.source = step.source.max(section.source);
            section.steps.push(step);
        }
        Ok(Self { sections, trailer: preamble })
    }
}

impl Section {
    fn parse(mut heading: &str) -> Result<Self, String> {
        let mut section = Self {
            protocols: &[Protocol::Resp3, Protocol::Resp2],
            source: Source::Redis,
            steps: Vec::new(),
        };
        while let Some(mark) = take_mark(&mut heading) {
            match mark {
                "squall" => section.source = Source::Squall,
                "valkey" => section.source = Source::Valkey,
                "resp2" => section.protocols = &[Protocol::Resp2],
                "resp3" => section.protocols = &[Protocol::Resp3],
                _ => return Err(format!("@{mark} is not a mark of a heading")),
            }
        }
        Ok(section)
    }
}

impl Step {
    fn parse(text: &str, line: usize) -> Result<Self, String> {
        let (text, resp2_reply) = split_reply(text, " RESP2");
        let (request, reply) = split_reply(text, "");
        let mut step = Self {
            preamble: String::new(),
            line,
            request: request.to_owned(),
            action: Action::Receive,
            client: 1,
            source: Source::Redis,
            is_sorted: false,
            reply,
            resp2_reply,
        };
        let mut command = request;
        let mut awaits_reply = true;
        while let Some(mark) = take_mark(&mut command) {
            match mark {
                "squall" => step.source = Source::Squall,
                "valkey" => step.source = Source::Valkey,
                "sorted" => step.is_sorted = true,
                "send" => awaits_reply = false,
                _ => step.client = mark.parse().map_err(|_| format!("@{mark} is not a mark"))?,
            }
        }
        step.action = match Action::parse(command)? {
            Action::Call(arguments) if !awaits_reply => Action::Send(arguments),
            action => action,
        };
        Ok(step)
    }
}

impl Action {
    fn parse(command: &str) -> Result<Self, String> {
        if command == "(receive)" {
            return Ok(Action::Receive);
        }
        if let Some(rest) = command.strip_prefix("(sleep ") {
            let ms = rest.strip_suffix(" ms)").and_then(|ms| ms.parse().ok());
            return Ok(Action::Sleep(Duration::from_millis(ms.ok_or("write `(sleep 10 ms)`")?)));
        }
        Ok(Action::Call(split_inline(command.as_bytes()).ok_or("the quotes do not match")?))
    }
}

/// Takes a word that starts with `@` off the front of `text`.
fn take_mark<'a>(text: &mut &'a str) -> Option<&'a str> {
    let (mark, rest) = text.strip_prefix('@')?.split_once(' ')?;
    *text = rest;
    Some(mark)
}

/// Splits `text` at the first arrow that follows `label`.
fn split_reply<'a>(text: &'a str, label: &str) -> (&'a str, Option<Expected>) {
    if let Some((before, pattern)) = text.split_once(&format!("{label} =~ ")) {
        (before, Some(Expected::Pattern(pattern.to_owned())))
    } else if let Some((before, reply)) = text.split_once(&format!("{label} => ")) {
        (before, Some(Expected::Exactly(reply.to_owned())))
    } else {
        (text, None)
    }
}

impl fmt::Display for Transcript {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in self.sections.iter().flat_map(|section| &section.steps) {
            write!(out, "{step}")?;
        }
        out.write_str(&self.trailer)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.preamble)?;
        let reply = self.reply.as_ref().map(Expected::to_string).unwrap_or_default();
        let one_line = format!("{} {reply}", self.request);
        if reply.is_empty() || one_line.len() <= COLUMNS_MAX {
            write_wrapped(out, "", one_line.trim_end())?;
        } else {
            write_wrapped(out, "", &self.request)?;
            write_wrapped(out, INDENT, &reply)?;
        }
        match &self.resp2_reply {
            Some(reply) => write_wrapped(out, INDENT, &format!("RESP2 {reply}")),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expected::Exactly(reply) => write!(out, "=> {reply}"),
            Expected::Pattern(pattern) => write!(out, "=~ {pattern}"),
        }
    }
}

/// Breaks lines only at a single space, which parsing puts back.
fn write_wrapped(out: &mut fmt::Formatter<'_>, mut indent: &str, mut text: &str) -> fmt::Result {
    while indent.len() + text.len() > COLUMNS_MAX {
        let is_break = |bytes: &[u8]| bytes[0] != b' ' && bytes[1] == b' ' && bytes[2] != b' ';
        let mut fitting = text.as_bytes().windows(3).take(COLUMNS_MAX - indent.len());
        let Some(last) = fitting.rposition(is_break) else { break };
        writeln!(out, "{indent}{}", &text[..=last])?;
        text = &text[last + 2..];
        indent = INDENT;
    }
    writeln!(out, "{indent}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transcript_is_written_as_it_was_read() {
        let text = "# Why.\n\n== @resp2 Title\n@2 @sorted KEYS * => []\n(sleep 5 ms)\n\
                    LPOP a 1 => nil\n    RESP2 => nil-array\nTTL a =~ <1..2>\nGET new\n# End.\n";
        assert_eq!(Transcript::parse(text).unwrap().to_string(), text);
    }

    #[test]
    fn wrapping_keeps_the_spaces_of_a_reply() {
        let reply = format!("\"{}\"", "a  b c ".repeat(40));
        let text = Transcript::parse(&format!("== Title\nGET a => {reply}")).unwrap().to_string();
        assert!(text.lines().all(|line| line.len() <= COLUMNS_MAX));
        let step = &Transcript::parse(&text).unwrap().sections[0].steps[0];
        assert!(matches!(&step.reply, Some(Expected::Exactly(read)) if *read == reply));
    }

    #[test]
    fn error_names_the_line() {
        let error = Transcript::parse("== Title\n\n@sotred KEYS *").err();
        assert_eq!(error.as_deref(), Some("3: @sotred is not a mark"));
    }
}
