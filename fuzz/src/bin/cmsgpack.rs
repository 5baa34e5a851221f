//! The input is an offset, a limit, and MessagePack data. What `cmsgpack` packs, it must unpack.

#![no_main]

const SCRIPT: &str = "
    local offset, limit = struct.unpack('bb', ARGV[1])
    pcall(cmsgpack.unpack_one, ARGV[2], offset)
    pcall(cmsgpack.unpack_limit, ARGV[2], limit, offset)
    local values = {cmsgpack.unpack(ARGV[2])}
    pcall(cjson.encode, values)
    local packed = cmsgpack.pack(values)
    return not pcall(cmsgpack.unpack, packed)";

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Some((numbers, data)) = input.split_at_checked(2) {
        squall_fuzz::script::run(SCRIPT, [numbers, data]);
    }
});
