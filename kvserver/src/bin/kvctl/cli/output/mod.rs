//! What subcommands print: lines, quantities, and replies as `redis-cli` shows them or as JSON.
//!
//! Results go to standard output, and messages to standard error. Scripts read both formats, so
//! they are stable.

mod progress;
mod table;

use std::fmt;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

pub use progress::Progress;
use serde_json::{Value, json};
use squall_client::Reply;
pub(crate) use squall_client::reply_text::{quoted, reply_text};
pub use table::{Column, Table};

/// The choice that `--json` makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    Text,
    Json,
}

/// Prints a line like `println!`, but exits quietly if a reader such as `head` closes the pipe.
macro_rules! say {
    () => { $crate::cli::output::write_line(format_args!("")) };
    ($($text:tt)*) => { $crate::cli::output::write_line(format_args!($($text)*)) };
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

/// Reports that one node has failed, while the subcommand continues with the others.
pub fn warn_about_node(id: u64, error: &(dyn std::error::Error + 'static)) {
    eprintln!("kvctl: node {id}: {}", squall_client::explain(error));
}

/// Formats a size in MiB, with one decimal and without the unit.
pub fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

/// Formats microseconds as milliseconds, with three decimals and without the unit.
pub fn us_as_ms(us: f64) -> String {
    format!("{:.3}", us / 1000.0)
}

/// Formats a value, or a dash if it is unknown.
pub fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a Unix time as in RFC 3339.
pub fn utc(at_ms: u64) -> String {
    /// In the year 6429. A node may send any time, and the format ends with the year 9999.
    const AT_MS_MAX: u64 = 1 << 47;
    let at = UNIX_EPOCH + Duration::from_millis(at_ms.min(AT_MS_MAX));
    humantime::format_rfc3339_seconds(at).to_string()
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

pub fn print_reply(reply: &Reply, format: OutputFormat) {
    match format {
        OutputFormat::Text => say!("{}", reply_text(reply)),
        OutputFormat::Json => say!("{}", reply_json(reply)),
    }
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
