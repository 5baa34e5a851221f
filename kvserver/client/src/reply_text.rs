//! Replies as text for people.

use squall_resp::Reply;

pub fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Formats a reply as `redis-cli` does.
pub fn reply_text(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) => text.to_string(),
        Reply::Error(text) => format!("(error) {text}"),
        Reply::Integer(number) => format!("(integer) {number}"),
        Reply::Bulk(bytes) => quoted(bytes),
        Reply::Nil => "(nil)".into(),
        Reply::Array(items) if items.is_empty() => "(empty array)".into(),
        Reply::Array(items) => numbered(items.iter().map(reply_text)),
        Reply::Map(pairs) => numbered(
            pairs
                .iter()
                .map(|(key, value)| format!("{} => {}", reply_text(key), reply_text(value))),
        ),
    }
}

/// Puts each item on a line with its number, and indents its further lines.
fn numbered(items: impl Iterator<Item = String>) -> String {
    let mut lines = Vec::new();
    for (number, item) in (1_usize..).zip(items) {
        let label = format!("{number}) ");
        let indented_line_break = format!("\n{}", " ".repeat(label.len()));
        lines.push(label + &item.replace('\n', &indented_line_break));
    }
    lines.join("\n")
}
