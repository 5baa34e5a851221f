//! The input is an RDB file, a payload of `DUMP` without its version and checksum, or the first
//! chunk of `BF.SCANDUMP`.

#![no_main]

use std::cell::RefCell;

use squall_fuzz::store::{Store, payload};
use squall_kvserver::resp::Reply;
use squall_rdb::{Encoder, Error, Item, Reader, Record};

/// Commands that visit all of a value, or change it.
const USES: [&str; 15] = [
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
    "JSON.DEL key $..a",
    "BF.MADD key a b c",
    "BF.DEBUG key",
    "MEMORY USAGE key",
];

/// Passes each value on, as an import does.
fn import(store: &mut Store, file: &[u8]) -> Result<(), Error> {
    let mut reader = Reader::new(file)?.skip_module_keys(true).with_module_values();
    while let Some(record) = reader.next_record()? {
        let mut encoder = match record {
            Record::Item(Item::Key(key)) => Encoder::new(key.kind),
            Record::Array(_) => Encoder::new_array(),
            Record::Module(_) => Encoder::of_module(reader.take_module_value().unwrap()),
            _ => continue,
        };
        reader.read_array(|part| Ok::<_, Error>(encoder.push_part(part)))?;
        reader.read_value(|element| Ok::<_, Error>(encoder.push(element)))?;
        restore(store, &encoder.take_payload());
    }
    Ok(())
}

fn use_key(store: &mut Store) {
    for line in USES {
        // A panic of a command becomes this reply.
        let reply = store.run(line, []);
        assert!(!matches!(&reply, Reply::Error(text) if text.contains("internal error")), "{line}");
    }
}

fn restore(store: &mut Store, payload: &[u8]) {
    store.run("DEL key copy", []);
    if store.run("RESTORE key 0", [payload]).is_error() {
        return;
    }
    if let Reply::Bulk(dump) = store.run("DUMP key", []) {
        assert_eq!(store.run("RESTORE copy 0", [&dump[..]]), Reply::OK);
    }
    use_key(store);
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
        store.run("DEL key", []);
        if store.run("BF.LOADCHUNK key 1", [input]) == Reply::OK {
            use_key(store);
            if let Reply::Bulk(dump) = store.run("DUMP key", []) {
                assert_eq!(store.run("RESTORE key 0", [&dump[..], b"REPLACE"]), Reply::OK);
            }
        }
    });
});
