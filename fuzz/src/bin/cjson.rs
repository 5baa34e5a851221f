//! The input is a JSON text. What `cjson` encodes, it must decode.

#![no_main]

const SCRIPT: &str = "
    local is_valid, value = pcall(cjson.decode, ARGV[1])
    if not is_valid then value = {[ARGV[1]] = ARGV[1]} end
    local text = cjson.encode(value)
    return not pcall(cjson.decode, text)";

libfuzzer_sys::fuzz_target!(|input: &[u8]| squall_fuzz::script::run(SCRIPT, [input]));
