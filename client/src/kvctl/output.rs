//! Formats replies and keys: as `redis-cli` does, or as JSON.

use std::fmt;
use std::io::{self, Write};

use serde_json::{Value, json};

use crate::Reply;
pub(crate) use crate::reply_text::{quoted, reply_text};

/// Prints a line like `println!`, but exits quietly if a reader such as `head` closes the pipe.
macro_rules! say {
    () => { $crate::kvctl::output::write_line(format_args!("")) };
    ($($text:tt)*) => { $crate::kvctl::output::write_line(format_args!($($text)*)) };
}
pub(crate) use say;

pub fn write_line(text: fmt::Arguments<'_>) {
    match writeln!(io::stdout().lock(), "{text}") {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => {
            eprintln!("kvctl: cannot write to standard output: {error}");
            std::process::exit(super::FAILED.into());
        }
    }
}

/// Returns a string for UTF-8, and `{"hex": …}` otherwise.
pub fn bytes_json(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => {
            json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() })
        }
    }
}

/// Returns printable text unchanged, and anything else quoted.
pub fn plain(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => quoted(bytes),
    }
}

pub fn print_reply(reply: &Reply, as_json: bool) {
    say!("{}", if as_json { reply_json(reply).to_string() } else { reply_text(reply) });
}

pub fn reply_json(reply: &Reply) -> Value {
    match reply {
        Reply::Status(text) => json!(text),
        Reply::Error(text) => json!({ "error": text }),
        Reply::Integer(number) => json!(number),
        Reply::Bulk(bytes) => bytes_json(bytes),
        Reply::Nil => Value::Null,
        Reply::Array(items) => items.iter().map(reply_json).collect(),
        Reply::Map(pairs) => {
            pairs.iter().map(|(key, value)| json!([reply_json(key), reply_json(value)])).collect()
        }
    }
}
