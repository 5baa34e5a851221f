//! The input is an RDB file, or a payload of `DUMP` without its version and checksum.

#![no_main]

use squall_fuzz::store::{Store, payload};
use squall_kvserver::resp::Reply;
use squall_rdb::{Encoder, Error, Item, Reader};

/// Commands that visit all of a value, or change it.
const USES: [&str; 12] = [
    "LRANGE key 0 -1",
    "SPOP key 2",
    "ZPOPMIN key 2",
    "HGETALL key",
    "HSET key a 1",
    "XINFO STREAM key FULL",
    "XINFO GROUPS key",
    "XADD key * a 1",
    "XREADGROUP GROUP group consumer STREAMS key >",
    "XAUTOCLAIM key group consumer 0 0",
    "XTRIM key MAXLEN 1",
    "MEMORY USAGE key",
];

/// Passes each value on, as an import does.
fn import(file: &[u8]) -> Result<(), Error> {
    let mut reader = Reader::new(file)?.skip_module_keys(true);
    while let Some(item) = reader.next_item()? {
        let Item::Key(key) = item else { continue };
        let mut encoder = Encoder::new(key.kind);
        reader.read_value(|element| Ok::<_, Error>(encoder.push(element)))?;
        restore(&encoder.take_payload());
    }
    Ok(())
}

fn restore(payload: &[u8]) {
    let mut store = Store::default();
    if store.run("RESTORE key 0", [payload]).is_error() {
        return;
    }
    if let Reply::Bulk(dump) = store.run("DUMP key", []) {
        assert_eq!(store.run("RESTORE copy 0", [&dump[..]]), Reply::OK);
    }
    USES.iter().for_each(|line| drop(store.run(line, [])));
    store.check_snapshot();
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if input.starts_with(b"REDIS") || input.starts_with(b"VALKEY") {
        return drop(import(input));
    }
    let payload = payload(input);
    Store::default().run("FUNCTION RESTORE", [&payload[..]]);
    restore(&payload);
});
