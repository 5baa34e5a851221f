//! Reads the words of another server's commands, and names a command in a message.

use anyhow::{Context, Result};
use bytes::Bytes;

use crate::cli::output::quoted;

pub const MALFORMED: &str = "its arguments have an unknown form";

/// More than any keyword or number has. A value in its place is not copied as a whole.
const KEYWORD_BYTES_MAX: usize = 32;
const EXCERPT_BYTES_MAX: usize = 128;

/// Returns a word in upper case, for a comparison with keywords.
pub fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(KEYWORD_BYTES_MAX)]).to_ascii_uppercase()
}

pub fn number<T: std::str::FromStr>(word: &[u8]) -> Result<T> {
    keyword(word).parse().ok().context(MALFORMED)
}

/// Quotes the start of a word, for a message.
pub fn excerpt(word: &[u8]) -> String {
    quoted(&word[..word.len().min(EXCERPT_BYTES_MAX)])
}

/// Names a command and its key, but no value.
pub fn describe(command: &[Bytes]) -> String {
    command.iter().take(2).map(|word| excerpt(word)).collect::<Vec<_>>().join(" ")
}
