//! What commands have changed about a connection, so that a new one can continue in its place.

use bytes::Bytes;
use squall_client::Reply;

use super::kind::{begins_with, has_lasting_effect};
use crate::cli::Command;
use crate::cli::remote::Login;

/// The mode that `CLIENT REPLY` sets.
#[derive(Clone, Copy, Default, PartialEq)]
enum Replies {
    #[default]
    On,
    Off,
    SkipNext,
}

#[derive(Default)]
pub struct State {
    /// The user and the database of the next connection.
    pub login: Login,
    has_changed: bool,
    /// The commands since `MULTI`.
    queued: Option<Vec<Command>>,
    is_watching: bool,
    replies: Replies,
}

impl State {
    pub fn new(login: Login) -> Self {
        Self { login, ..Self::default() }
    }

    /// Whether a command has the same effect without the connection.
    pub fn is_initial(&self) -> bool {
        !self.has_changed && !self.is_in_transaction()
    }

    /// Whether `MULTI` or `WATCH` is in effect, which a new connection cannot continue.
    pub fn is_in_transaction(&self) -> bool {
        self.queued.is_some() || self.is_watching
    }

    pub fn is_queueing(&self) -> bool {
        self.queued.is_some()
    }

    pub fn note_disconnection(&mut self) {
        *self = Self { has_changed: self.has_changed, ..Self::new(self.login.clone()) };
    }

    /// Notes that a command was sent, and returns whether the server replies to it.
    pub fn note_request(&mut self, command: &[Bytes]) -> bool {
        let sets = |mode| command.len() == 3 && begins_with(command, &["client", "reply", mode]);
        let before = self.replies;
        self.replies = match before {
            _ if self.is_queueing() => before,
            _ if sets("on") || begins_with(command, &["reset"]) => Replies::On,
            Replies::Off => Replies::Off,
            _ if sets("off") => Replies::Off,
            _ if sets("skip") => Replies::SkipNext,
            _ => Replies::On,
        };
        self.has_changed |= self.replies != Replies::On;
        self.replies == Replies::On && (before != Replies::SkipNext || sets("on"))
    }

    pub fn note_reply(&mut self, command: &[Bytes], reply: &Reply) {
        let is = |name| begins_with(command, &[name]);
        if (is("exec") || is("discard")) && self.is_queueing() {
            self.is_watching = false;
            let queued = self.queued.take().unwrap_or_default();
            if let Reply::Array(replies) = reply {
                queued.iter().zip(replies).for_each(|(each, reply)| self.note_reply(each, reply));
            }
        } else if is("reset") && !reply.is_error() {
            *self = Self { has_changed: true, ..Self::default() };
        } else if reply.is_error() {
            // It has had no effect.
        } else if let Some(queued) = &mut self.queued {
            queued.push(command.to_vec());
        } else if is("multi") {
            self.queued = Some(Vec::new());
        } else if is("watch") || is("unwatch") {
            self.is_watching = is("watch");
        } else if has_lasting_effect(command) {
            self.has_changed = true;
            self.note_login(command);
        }
    }

    fn note_login(&mut self, command: &[Bytes]) {
        let login = &mut self.login;
        if let [_, index] = command
            && begins_with(command, &["select"])
        {
            login.database = std::str::from_utf8(index).ok().and_then(|index| index.parse().ok());
        }
        // `AUTH` is a command, and an option of `HELLO`.
        let auth = command.iter().position(|word| word.eq_ignore_ascii_case(b"auth"));
        let is_login = begins_with(command, &["auth"]) || begins_with(command, &["hello"]);
        (login.user, login.password) = match auth.filter(|_| is_login).map(|at| &command[at..]) {
            Some([_, password]) => (None, Some(password.clone())),
            Some([_, user, password, ..]) => (Some(user.clone()), Some(password.clone())),
            _ => return,
        };
    }
}
