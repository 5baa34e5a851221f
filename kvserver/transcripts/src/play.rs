//! Runs the steps of a section on a server, and compares the replies with the expected ones.

use std::fmt;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};

use crate::format::{Action, Expected, Section, Step};
use crate::notation::{on_the_wire, show_reply};
use crate::{NoReply, Server, pattern};

pub type Reply = Result<Frame, NoReply>;

/// The replies to one step.
pub struct Replies {
    /// In the section's first protocol.
    pub first: Reply,
    /// Present if the section runs in RESP2 after RESP3.
    pub resp2: Option<Reply>,
}

impl Replies {
    /// Returns the text of `first` after the usual conversion to RESP2.
    pub fn implied_resp2(&self, step: &Step) -> String {
        let converted = self.first.clone().map(|frame| on_the_wire(&frame, Protocol::Resp2));
        show_reply(&converted, step.is_sorted)
    }
}

/// Runs the steps that `is_included` in each protocol. Returns an item for every step of the
/// section: `None` if it was left out or has no reply.
pub fn play<S: Server>(
    section: &Section,
    start: impl Fn(Protocol) -> S,
    is_included: impl Fn(&Step) -> bool,
) -> Vec<Option<Replies>> {
    let run = |protocol: &Protocol| -> Vec<Option<Reply>> {
        let mut player = Player { server: start(*protocol), last_reply: Bytes::new() };
        let steps = section.steps.iter();
        steps.map(|step| if is_included(step) { player.run(step) } else { None }).collect()
    };
    let first = run(&section.protocols[0]);
    let mut resp2 = section.protocols.get(1).map(run).unwrap_or_default().into_iter();
    let mut all = Vec::new();
    for first in first {
        let resp2 = resp2.next().flatten();
        all.push(first.map(|first| Replies { first, resp2 }));
    }
    all
}

struct Player<S> {
    server: S,
    /// The latest reply that was a string or an integer.
    last_reply: Bytes,
}

impl<S: Server> Player<S> {
    fn run(&mut self, step: &Step) -> Option<Reply> {
        match &step.action {
            Action::Call(arguments) => {
                self.send(step.client, arguments);
                Some(self.receive(step.client))
            }
            Action::Receive => Some(self.receive(step.client)),
            Action::Send(arguments) => {
                self.send(step.client, arguments);
                None
            }
            Action::Sleep(duration) => {
                self.server.sleep(*duration);
                None
            }
        }
    }

    fn send(&mut self, client: usize, arguments: &[Bytes]) {
        let substitute = |argument: &Bytes| match &argument[..] {
            b"$reply" => self.last_reply.clone(),
            b"$port" => self.server.port().expect("only a node has a $port").to_string().into(),
            _ => argument.clone(),
        };
        let arguments = arguments.iter().map(substitute).collect();
        self.server.send(client, arguments);
    }

    fn receive(&mut self, client: usize) -> Reply {
        let reply = self.server.receive(client);
        match &reply {
            Ok(Frame::Bulk(bytes)) => self.last_reply = bytes.clone(),
            Ok(Frame::Integer(number)) => self.last_reply = number.to_string().into(),
            _ => {}
        }
        reply
    }
}

pub struct Mismatch<'a> {
    step: &'a Step,
    protocol: Protocol,
    expected: Option<Expected>,
    actual: String,
}

impl fmt::Display for Mismatch<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = if self.protocol == Protocol::Resp2 { "RESP2" } else { "RESP3" };
        writeln!(out, "{}: {} (in {protocol})", self.step.line, self.step.request)?;
        match &self.expected {
            Some(expected) => writeln!(out, "  expected {expected}")?,
            None => writeln!(out, "  no reply is recorded")?,
        }
        write!(out, "  actual   => {}", self.actual)
    }
}

pub fn check<S: Server>(section: &Section, start: impl Fn(Protocol) -> S) -> Vec<Mismatch<'_>> {
    let steps = section.steps.iter().zip(play(section, start, |_| true));
    steps.filter_map(|(step, replies)| compare(section.protocols[0], step, &replies?)).collect()
}

/// `first` is the protocol of `replies.first`.
pub fn compare<'a>(first: Protocol, step: &'a Step, replies: &Replies) -> Option<Mismatch<'a>> {
    let mismatch = |protocol, expected: Option<Expected>, reply| {
        let actual = show_reply(reply, step.is_sorted);
        let is_as_expected = match &expected {
            Some(Expected::Exactly(text)) => *text == actual,
            Some(Expected::Pattern(pattern)) => pattern::matches(pattern, &actual),
            None => false,
        };
        (!is_as_expected).then_some(Mismatch { step, protocol, expected, actual })
    };
    if let Some(mismatch) = mismatch(first, step.reply.clone(), &replies.first) {
        return Some(mismatch);
    }
    let expected = match (&step.resp2_reply, &step.reply) {
        (Some(expected), _) => expected.clone(),
        // The reply varies between runs, so that of RESP3 implies nothing.
        (None, Some(Expected::Pattern(_))) => return None,
        (None, _) => Expected::Exactly(replies.implied_resp2(step)),
    };
    mismatch(Protocol::Resp2, Some(expected), replies.resp2.as_ref()?)
}
