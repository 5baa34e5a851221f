//! The console's requests that run commands: their arguments from JSON, and their replies to JSON.
//!
//! Each character of an argument, and of a string in a reply, is one byte.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use squall_kvserver_core::command::Spec;
use squall_kvserver_frontend::{Consent, ConsoleRequest, LineOutcome};
use squall_resp::{Frame, format_double};

use super::{failed, refused};
use crate::node::admin::http::Response;

/// What the key browser sends. Other commands could block, or change the connection.
const COMMANDS: &str = "SCAN DBSIZE TYPE TTL EXPIRE PERSIST DEL RENAMENX STRLEN GETRANGE SET CAS \
    HLEN HSCAN HGET HSET HDEL LLEN LRANGE LINDEX LSET RPUSH LREM SCARD SSCAN SADD SREM ZCARD \
    ZRANGE ZSCAN ZADD ZREM XLEN XRANGE XREVRANGE XADD XDEL ARCOUNT ARSCAN ARGET ARSET ARDEL \
    JSON.GET JSON.SET BF.CARD BF.INFO BF.ADD";
const KEYS_MAX: usize = 1000;
/// JavaScript rounds larger integers.
const EXACT_INTEGER_MAX: u64 = (1 << 53) - 1;

/// A command of the key browser.
#[derive(Deserialize)]
pub(super) struct Command {
    database: u8,
    arguments: Vec<String>,
    /// The number of bytes to skip in each string of the reply, and the most to return after them.
    #[serde(default)]
    string_offset: usize,
    string_bytes_max: Option<usize>,
}

impl Command {
    pub fn run(&self, request: &ConsoleRequest) -> Result<Value, Response> {
        let is_known = |name: &String| COMMANDS.split(' ').any(|known| known == name);
        if !self.arguments.first().is_some_and(is_known) {
            return Err(failed(format!("the key browser runs only {COMMANDS}")));
        }
        let start = self.string_offset;
        let part = self.string_bytes_max.map(|bytes| start..start.saturating_add(bytes));
        let reply = request.browse(self.database, &to_bytes(&self.arguments)?, part);
        Ok(to_plain_json(reply.map_err(refused)?.expand()))
    }
}

/// A request for the type, lifetime and size of keys.
#[derive(Deserialize)]
pub(super) struct Facts {
    database: u8,
    keys: Vec<String>,
}

impl Facts {
    pub fn read(&self, request: &ConsoleRequest) -> Result<Value, Response> {
        if self.keys.len() > KEYS_MAX {
            return Err(failed(format!("a request names up to {KEYS_MAX} keys")));
        }
        Ok(json!(request.facts(self.database, &to_bytes(&self.keys)?).map_err(refused)?))
    }
}

/// What the user has typed into the command line.
#[derive(Deserialize)]
pub(super) struct Line {
    database: u8,
    /// Unlike arguments, this is text.
    text: String,
    #[serde(default)]
    consent: Consent,
}

impl Line {
    pub fn run(&self, request: &ConsoleRequest) -> Result<Value, Response> {
        Ok(match request.run_line(self.database, &self.text, self.consent).map_err(refused)? {
            LineOutcome::Ran(reply) => json!({ "reply": to_tagged_json(reply.expand()) }),
            LineOutcome::NeedsConfirmation(name) => json!({ "dangerous": name }),
        })
    }
}

/// Returns the name, syntax and summary of each command, for the command line's hints.
pub(super) fn syntax() -> Value {
    Spec::all().map(|spec| json!([spec.name(), spec.syntax, spec.summary])).collect()
}

fn to_bytes(texts: &[String]) -> Result<Vec<Bytes>, Response> {
    let convert = |text: &String| text.chars().map(u8::try_from).collect();
    texts.iter().map(convert).collect::<Result<_, _>>().map_err(failed)
}

fn to_text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Converts a reply of RESP2.
fn to_plain_json(reply: Frame) -> Value {
    match reply {
        Frame::Bulk(bytes) => to_text(&bytes).into(),
        Frame::Status(text) => text.into(),
        Frame::Integer(number) if number.unsigned_abs() <= EXACT_INTEGER_MAX => number.into(),
        Frame::Integer(number) => number.to_string().into(),
        Frame::Array(items) => items.into_iter().map(to_plain_json).collect(),
        _ => Value::Null,
    }
}

/// Converts a reply of RESP3 to a pair of its kind and its content.
fn to_tagged_json(reply: Frame) -> Value {
    match reply {
        Frame::Status(text) => json!(["status", text]),
        Frame::Error(text) => json!(["error", text]),
        Frame::Integer(number) => json!(["integer", number.to_string()]),
        Frame::BigNumber(digits) => json!(["integer", digits]),
        Frame::Double(number) => json!(["double", format_double(number)]),
        Frame::Boolean(value) => json!(["boolean", value]),
        Frame::Bulk(bytes) => json!(["string", to_text(&bytes)]),
        Frame::Verbatim(bytes) => {
            json!(["text", to_text(bytes.get("txt:".len()..).unwrap_or_default())])
        }
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            Value::Array(vec!["array".into(), items.into_iter().map(to_tagged_json).collect()])
        }
        Frame::Map(pairs) => {
            let pair = |(key, value)| Value::from([key, value].map(to_tagged_json));
            Value::Array(vec!["map".into(), pairs.into_iter().map(pair).collect()])
        }
        Frame::Nil | Frame::NilArray | Frame::Bulks(..) => json!(["nil"]),
    }
}
