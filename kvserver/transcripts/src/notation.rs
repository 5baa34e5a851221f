//! Writes a reply as text. Replies that differ in a value or a type have different texts.

use squall_resp::{Frame, Protocol};

use crate::NoReply;

/// Returns a reply as a client of this protocol decodes it.
///
/// # Panics
/// If it is nested too deeply for the decoder.
pub fn on_the_wire(frame: &Frame, protocol: Protocol) -> Frame {
    let mut encoded = Vec::new();
    frame.encode(protocol, &mut encoded);
    Frame::decode(&mut encoded.into()).expect("an encoded frame decodes")
}

pub fn show_reply(reply: &Result<Frame, NoReply>, is_sorted: bool) -> String {
    match reply {
        Ok(frame) => show(frame, is_sorted),
        Err(NoReply::Closed) => "(closed)".into(),
        Err(NoReply::TimedOut) => "(no reply)".into(),
    }
}

/// `is_sorted` sorts maps, and the sequences that have no sequence within them.
fn show(frame: &Frame, is_sorted: bool) -> String {
    let sequence = |items: &[Frame]| {
        let mut texts: Vec<String> = items.iter().map(|item| show(item, is_sorted)).collect();
        if is_sorted && !items.iter().any(|item| matches!(item, Frame::Array(_) | Frame::Set(_))) {
            texts.sort();
        }
        texts.join(" ")
    };
    match frame {
        Frame::Status(text) if text == "OK" => "OK".into(),
        Frame::Status(text) => format!("status({text})"),
        Frame::Error(text) => format!("error({text})"),
        Frame::Integer(number) => number.to_string(),
        Frame::Bulk(bytes) => quote(bytes),
        Frame::Nil => "nil".into(),
        Frame::NilArray => "nil-array".into(),
        Frame::Array(items) => format!("[{}]", sequence(items)),
        Frame::Set(items) => format!("set[{}]", sequence(items)),
        Frame::Push(items) => format!("push[{}]", sequence(items)),
        Frame::Map(pairs) => {
            let pair = |(key, value): &(Frame, Frame)| {
                format!("{}: {}", show(key, is_sorted), show(value, is_sorted))
            };
            let mut texts: Vec<String> = pairs.iter().map(pair).collect();
            if is_sorted {
                texts.sort();
            }
            format!("{{{}}}", texts.join(", "))
        }
        // `Debug` always writes a point or an exponent, so a double differs from an integer.
        Frame::Double(number) => format!("{number:?}"),
        Frame::Boolean(truth) => truth.to_string(),
        Frame::BigNumber(digits) => format!("bignum({digits})"),
        Frame::Verbatim(bytes) => format!("verbatim({})", quote(bytes)),
        Frame::Bulks(..) => show(&frame.clone().expand(), is_sorted),
    }
}

/// Uses the escapes of commands, so a reply can be pasted into one.
fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii().to_string().replace("\\'", "'"))
}

#[cfg(test)]
mod tests {
    use squall_resp::array;

    use super::*;

    #[test]
    fn types_have_different_texts() {
        let frame = array![1_i64, Frame::Double(1.0), "1", Frame::status("1"), Frame::NilArray];
        assert_eq!(show(&frame, false), r#"[1 1.0 "1" status(1) nil-array]"#);
    }

    #[test]
    fn sorting_leaves_a_cursor_before_its_page() {
        assert_eq!(show(&array!["z", array!["b", "a"]], true), r#"["z" ["a" "b"]]"#);
    }
}
