//! Each line of the input has the rules of one `ACL SETUSER`, separated by tabs.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut store = squall_fuzz::store::Store::default();
    for line in input.splitn(4, |byte| *byte == b'\n') {
        store.run("ACL SETUSER user", line.split(|byte| *byte == b'\t'));
    }
    store.check_snapshot();
});
