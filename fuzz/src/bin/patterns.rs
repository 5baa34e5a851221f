//! The lines of the input are a Lua pattern, a text, a replacement, and a position or count.

#![no_main]

const SCRIPT: &str = "
    local pattern, text, replacement, number = ARGV[1], ARGV[2] or '', ARGV[3] or '', ARGV[4]
    pcall(string.find, text, pattern, number, true)
    pcall(string.match, text, pattern, number)
    pcall(string.gsub, text, pattern, replacement, number)
    pcall(string.gsub, text, pattern, {a = replacement})
    pcall(string.gsub, text, pattern, function(first) return first end)
    pcall(function() for _ in string.gmatch(text, pattern) do end end)
    pcall(string.format, pattern, text, replacement, number)
    local first, last = string.find(text, pattern, number)
    return first ~= nil and (first < 1 or last < first - 1 or last > #text)";

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    squall_fuzz::script::run(SCRIPT, input.splitn(4, |byte| *byte == b'\n'));
});
