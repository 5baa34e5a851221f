//! The input is what a Redis primary sends after its snapshot, or the same as lines of words.

#![no_main]

use squall_client::kvctl::follow_stream;

/// Spares the fuzzer the lengths. A word after `@` becomes a payload of `DUMP`.
fn encode(line: &[u8]) -> Vec<u8> {
    let words = Vec::from_iter(line.split(|byte| *byte == b' '));
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        let word = word.strip_prefix(b"@").map_or(word.to_vec(), squall_fuzz::store::payload);
        out.extend([format!("${}\r\n", word.len()).as_bytes(), &word, b"\r\n"].concat());
    }
    out
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if input.starts_with(b"*") {
        return follow_stream(input);
    }
    follow_stream(&Vec::from_iter(input.split(|byte| *byte == b'\n').flat_map(encode)));
});
