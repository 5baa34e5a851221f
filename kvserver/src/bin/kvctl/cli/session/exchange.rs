//! Sends one command of `exec` or `shell` on a connection, and prints what the server sends back.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use squall_client::Reply;
use squall_resp::Frame;

use super::interrupt::{Catch, Interrupt};
use super::kind::{Answer, has_text_reply};
use super::state::State;
use crate::cli::output::{OutputFormat, print_reply, say};
use crate::cli::remote::Connection;
use crate::cli::replies::error_code;

/// How soon a wait notices a signal that has not interrupted its read.
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Done,
    ErrorReply,
    /// Ctrl-C has ended a subscription, or the server has stopped on request.
    Closed,
    /// Ctrl-C has ended the wait for a reply.
    Interrupted,
}

impl Ending {
    pub fn of(reply: &Reply) -> Self {
        if reply.is_error() { Self::ErrorReply } else { Self::Done }
    }
}

pub struct Exchange<'a> {
    pub connection: &'a mut Connection,
    pub state: &'a mut State,
    pub interrupt: &'a Interrupt,
    pub format: OutputFormat,
}

impl Exchange<'_> {
    pub fn run(mut self, command: &[Bytes]) -> io::Result<Ending> {
        // In a transaction every command has the prompt reply `QUEUED`.
        let answer = if self.state.is_queueing() { Answer::Prompt } else { Answer::to(command) };
        let catch = matches!(answer, Answer::Blocking | Answer::Endless);
        let catch = catch.then(|| self.interrupt.catch());
        self.connection.push(command);
        self.connection.flush()?;
        if !self.state.note_request(command) {
            return Ok(Ending::Done);
        }
        match (answer, catch) {
            (Answer::Endless, Some(catch)) => self.print_until_interrupted(&catch),
            (Answer::PerChannel, _) => self.print_replies(command.len().max(2) - 1),
            (Answer::Close, _) => match self.print_reply(command, None) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(Ending::Closed),
                result => result,
            },
            (_, catch) => self.print_reply(command, catch.as_ref()),
        }
    }

    /// Prints a command's reply, and the pushes before it. With `catch`, there is no timeout.
    fn print_reply(&mut self, command: &[Bytes], catch: Option<&Catch>) -> io::Result<Ending> {
        let reply = loop {
            if let Some(catch) = catch
                && !self.wait(catch)?
            {
                return Ok(Ending::Interrupted);
            }
            match self.connection.receive_frame()? {
                push @ Frame::Push(_) => print_reply(&push.into(), self.format),
                reply => break Reply::from(reply),
            }
        };
        self.state.note_reply(command, &reply);
        match &reply {
            Reply::Bulk(text) if self.format == OutputFormat::Text && has_text_reply(command) => {
                String::from_utf8_lossy(text).lines().for_each(|line| say!("{line}"));
            }
            reply => print_reply(reply, self.format),
        }
        explain_redirection(&reply);
        Ok(Ending::of(&reply))
    }

    fn print_replies(&mut self, count: usize) -> io::Result<Ending> {
        for _ in 0..count {
            let reply = self.connection.receive()?;
            print_reply(&reply, self.format);
            if reply.is_error() {
                return Ok(Ending::ErrorReply);
            }
        }
        Ok(Ending::Done)
    }

    fn print_until_interrupted(&mut self, catch: &Catch) -> io::Result<Ending> {
        let mut ending = self.print_replies(1)?;
        if ending == Ending::Done {
            eprintln!("kvctl: waiting for messages; Ctrl-C ends");
        }
        while ending == Ending::Done {
            ending = if self.wait(catch)? { self.print_replies(1)? } else { Ending::Closed };
        }
        Ok(ending)
    }

    /// Waits for input. Returns false after Ctrl-C.
    fn wait(&mut self, catch: &Catch) -> io::Result<bool> {
        while !catch.has_arrived() {
            if self.connection.poll(POLL_PERIOD)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Prints a hint after `MOVED`, which the cluster port of a follower sends.
pub fn explain_redirection(reply: &Reply) {
    if error_code(reply) == Some("MOVED") {
        eprintln!("kvctl: redirections are not followed; give --url the Redis port of any node");
    }
}
