//! The fields of a line, and their encoding. Operators' tools read them, so none may change.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use serde::Serialize;
use squall_kvserver_core::command::{Call, Local, flag};
use squall_resp::Frame;

use crate::Port;
use crate::clients::Client;

/// A longer text of a client is cut.
pub(super) const TEXT_BYTES_MAX: usize = 1024;
/// A longer first word of an error is no code.
const CODE_BYTES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Start,
    Stop,
    Lost,
    Login,
    Refusal,
    Users,
    Settings,
    Flush,
    Import,
    Export,
    /// Any other change of the node or the cluster.
    Admin,
    /// A change of keys through the RPC port.
    Write,
    /// A command of a chosen user, or on a chosen key.
    Command,
}

impl Event {
    /// Whether applications cause it in their ordinary work, which must not wait for the disk.
    pub(super) fn is_frequent(self) -> bool {
        matches!(self, Self::Login | Self::Refusal | Self::Import | Self::Write | Self::Command)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "outcome", content = "error")]
pub enum Outcome {
    /// The request is about to run.
    Started,
    Ok,
    /// The client lacks the credentials or the permission, or is beyond a limit.
    Refused(String),
    Failed(String),
    /// It may have run, or may still run.
    Uncertain,
    /// The line stands for others that were not written.
    Omitted,
}

impl Outcome {
    /// Keeps only the code of an error: its text may repeat an argument, such as a password.
    pub fn of(reply: &Frame) -> Self {
        let Frame::Error(text) = reply else { return Self::Ok };
        let is_code = |word: &&str| {
            word.len() <= CODE_BYTES_MAX && word.bytes().all(|byte| byte.is_ascii_uppercase())
        };
        let begins = |start| text.starts_with(start);
        match text.split(' ').next().filter(is_code).unwrap_or("ERR") {
            "UNCERTAIN" => Self::Uncertain,
            _ if begins("ERR internal error") => Self::Uncertain,
            // Only the reply is lost.
            _ if begins("ERR executed, but") || begins("ERR the command was executed") => Self::Ok,
            code @ ("NOAUTH" | "WRONGPASS" | "NOPERM" | "LIMIT") => Self::Refused(code.into()),
            code => Self::Failed(code.into()),
        }
    }

    /// As [`Self::of`], but a script can reply with any error. So its reply counts only if it is
    /// among the `failures` that the node itself has produced.
    pub fn of_call(call: &Call, reply: &Frame, failures: &[Frame]) -> Self {
        match reply {
            Frame::Error(_) if failures.contains(reply) => Self::of(reply),
            Frame::Error(_) if call.spec.has(flag::LUA) => Self::Failed("SCRIPT".into()),
            Frame::Error(_) if call.spec.is(Local::DebugError) => Self::Failed("ERR".into()),
            _ => Self::of(reply),
        }
    }
}

/// The way by which a request has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Entrance {
    Redis,
    Socket,
    Cluster,
    Sentinel,
    Console,
    Admin,
    Rpc,
}

impl From<Port> for Entrance {
    fn from(port: Port) -> Self {
        match port {
            Port::Redis => Self::Redis,
            Port::Cluster => Self::Cluster,
            Port::Sentinel => Self::Sentinel,
        }
    }
}

/// The sender of a request, as far as the node knows it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Actor {
    pub(super) user: Option<String>,
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<Entrance>,
    /// Its `CLIENT ID`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) client: Option<u64>,
    #[serde(skip)]
    pub(super) host: Option<IpAddr>,
}

impl Actor {
    /// Describes a peer that has no user so far.
    pub fn at(peer: SocketAddr, port: Entrance) -> Self {
        let (address, host) = (Some(peer.to_string()), Some(peer.ip()));
        Self { address, host, port: Some(port), ..Self::default() }
    }

    pub(crate) fn of(client: &Client) -> Self {
        let port = match (&client.socket_path, &client.stream) {
            (Some(_), _) => Entrance::Socket,
            (None, None) => Entrance::Console,
            (None, Some(_)) => client.port.into(),
        };
        let address = Some(client.show(client.peer));
        Self { address, client: Some(client.id), ..Self::at(client.peer, port) }
    }

    /// Describes a client of which only the id is known.
    pub(crate) fn of_id(client: u64) -> Self {
        Self { client: Some(client), ..Self::default() }
    }

    /// Describes all clients of a user at one host.
    pub(super) fn of_host(host: Option<IpAddr>, user: Option<String>) -> Self {
        Self { user, address: host.map(|host| host.to_string()), host, ..Self::default() }
    }

    /// `user` must be a name that the node has verified: a mistyped one may be a password.
    #[must_use]
    pub fn named(self, user: Option<&[u8]>) -> Self {
        Self { user: user.map(printable), ..self }
    }
}

/// What a command was a part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Within {
    Transaction,
    Script,
}

#[derive(Clone, Debug, Serialize)]
pub struct Line {
    #[serde(skip)]
    pub time: SystemTime,
    pub event: Event,
    #[serde(flatten)]
    pub actor: Actor,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<Within>,
    /// Those that a flush concerns, or that of the keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<u8>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Line {
    pub fn new(event: Event, actor: Actor, outcome: Outcome) -> Self {
        Self {
            time: SystemTime::now(),
            event,
            actor,
            command: None,
            within: None,
            databases: Vec::new(),
            keys: Vec::new(),
            arguments: Vec::new(),
            details: None,
            count: None,
            outcome,
        }
    }

    pub(super) fn of_node(event: Event, outcome: Outcome) -> Self {
        Self::new(event, Actor::default(), outcome)
    }

    /// Whether a client could cause so many of its kind that rotation would delete the others.
    pub(super) fn is_throttled(&self) -> bool {
        match self.event {
            Event::Login | Event::Refusal | Event::Import | Event::Write => true,
            // A user of scripts may flush their cache, and try to kill them.
            Event::Admin => {
                matches!(self.outcome, Outcome::Failed(_)) || self.command == Some("script|flush")
            }
            _ => false,
        }
    }

    /// Returns the line with its end. JSON escapes every other line end.
    pub(super) fn encode(&self, node: u64) -> Vec<u8> {
        #[derive(Serialize)]
        struct Stamped<'a> {
            time: String,
            node: u64,
            #[serde(flatten)]
            line: &'a Line,
        }
        let mut time = String::new();
        // It fails only after the year 9999.
        _ = write!(
            time,
            "{}",
            humantime::format_rfc3339_millis(self.time.max(std::time::UNIX_EPOCH))
        );
        let mut encoded = serde_json::to_vec(&Stamped { time, node, line: self })
            .expect("a line has only texts as keys");
        encoded.push(b'\n');
        encoded
    }
}

/// Returns a client's bytes as a text that is harmless even after a tool has decoded the JSON.
/// Invalid UTF-8, control characters and the backslash become `\xNN`, so equal texts mean equal
/// bytes.
pub fn printable(bytes: &[u8]) -> String {
    let (shown, cut) = bytes.split_at(bytes.len().min(TEXT_BYTES_MAX));
    let mut text = String::with_capacity(shown.len());
    let escape = |text: &mut String, bytes: &[u8]| {
        bytes.iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    };
    for chunk in shown.utf8_chunks() {
        for character in chunk.valid().chars() {
            // These end a line, or reverse the direction of the text.
            let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if character.is_control() || is_layout || character == '\\' {
                escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    if !cut.is_empty() {
        _ = write!(text, "\\(+{} bytes)", cut.len());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_no_control_characters_and_keeps_every_byte() {
        assert_eq!(printable("größe \"1\"".as_bytes()), "größe \"1\"");
        assert_eq!(printable(b"a\n\xff\\x0a\x1b"), r"a\x0a\xff\x5cx0a\x1b");
        assert_eq!(printable("\u{2028}\u{85}".as_bytes()), r"\xe2\x80\xa8\xc2\x85");
        assert!(printable(&[b'a'; TEXT_BYTES_MAX + 7]).ends_with(r"a\(+7 bytes)"));
    }

    #[test]
    fn outcome_has_only_the_code_of_an_error() {
        let of = |text| Outcome::of(&Frame::error(text));
        assert_eq!(of("WRONGTYPE secret"), Outcome::Failed("WRONGTYPE".into()));
        assert_eq!(of("secret of a script"), Outcome::Failed("ERR".into()));
        assert_eq!(of("NOPERM secret"), Outcome::Refused("NOPERM".into()));
        let in_doubt = crate::BackendError::Uncertain("leadership was lost".into());
        assert_eq!(Outcome::of(&in_doubt.into()), Outcome::Uncertain);
        let not_kept = squall_kvserver_core::state_machine::sessions::NOT_KEPT;
        assert_eq!(Outcome::of(&not_kept), Outcome::Ok);
    }
}
