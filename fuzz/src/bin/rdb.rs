//! The input is an RDB file, or a payload of `DUMP` without its version and checksum.

#![no_main]

use std::cell::RefCell;

use squall_fuzz::store::{Store, payload};
use squall_kvserver::resp::Reply;
use squall_rdb::{Encoder, Error, Item, Reader, Record};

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
fn import(store: &mut Store, file: &[u8]) -> Result<(), Error> {
    let mut reader = Reader::new(file)?.skip_module_keys(true);
    while let Some(record) = reader.next_record()? {
        let mut encoder = match record {
            Record::Item(Item::Key(key)) => Encoder::new(key.kind),
            Record::Array(_) => Encoder::new_array(),
            _ => continue,
        };
        reader.read_array(|part| Ok::<_, Error>(encoder.push_part(part)))?;
        reader.read_value(|element| Ok::<_, Error>(encoder.push(element)))?;
        restore(store, &encoder.take_payload());
    }
    Ok(())
}

fn restore(store: &mut Store, payload: &[u8]) {
    store.run("DEL key copy", []);
    if store.run("RESTORE key 0", [payload]).is_error() {
        return;
    }
    if let Reply::Bulk(dump) = store.run("DUMP key", []) {
        assert_eq!(store.run("RESTORE copy 0", [&dump[..]]), Reply::OK);
    }
    USES.iter().for_each(|line| drop(store.run(line, [])));
    // A snapshot takes longer than all the rest, so the payload's checksum selects a sample.
    if payload.last().is_some_and(|byte| byte % 32 == 0) {
        store.check_snapshot();
    }
}

// The first key of a new store allocates its table of slots.
thread_local!(static STORE: RefCell<Store> = RefCell::default());

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    STORE.with_borrow_mut(|store| {
        if input.starts_with(b"REDIS") || input.starts_with(b"VALKEY") {
            return drop(import(store, input));
        }
        let payload = payload(input);
        store.run("FUNCTION RESTORE", [&payload[..], b"FLUSH"]);
        restore(store, &payload);
    });
});
