//! The lines of the input are a format, then values to pack, or data and a position to unpack.

#![no_main]

const SCRIPT: &str = "
    pcall(struct.size, ARGV[1])
    local is_packed, packed = pcall(struct.pack, unpack(ARGV))
    if is_packed then pcall(struct.unpack, ARGV[1], packed) end
    struct.pack(ARGV[1], struct.unpack(ARGV[1], ARGV[2], ARGV[3]))";

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    squall_fuzz::script::run(SCRIPT, input.splitn(12, |byte| *byte == b'\n'));
});
