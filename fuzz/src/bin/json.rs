//! The lines of the input are a document, a path, and a value for the commands that need one.

#![no_main]

use std::cell::RefCell;

use squall_fuzz::store::Store;
use squall_kvserver::resp::Reply;

const READS: [&str; 3] = ["JSON.GET key", "JSON.RESP key", "JSON.OBJKEYS key"];
const WRITES: [&str; 5] = [
    "JSON.NUMPOWBY key",
    "JSON.STRAPPEND key",
    "JSON.ARRAPPEND key",
    "JSON.MERGE key",
    "JSON.SET key",
];
const REMOVALS: [&str; 3] = ["JSON.ARRPOP key", "JSON.CLEAR key", "JSON.DEL key"];

/// A panic of a command becomes this reply.
fn check(reply: &Reply) {
    assert!(!matches!(reply, Reply::Error(text) if text.contains("internal error")), "{reply:?}");
}

/// The text of a changed document gives the same document, of the same size.
fn check_round_trip(store: &mut Store) {
    let Reply::Bulk(text) = store.run("JSON.GET key", []) else { return };
    assert_eq!(store.run("JSON.SET two $", [&text[..]]), Reply::OK);
    for line in ["JSON.GET", "JSON.DEBUG MEMORY"] {
        assert_eq!(store.run(line, [&b"key"[..]]), store.run(line, [&b"two"[..]]));
    }
}

// The first key of a new store allocates its table of slots.
thread_local!(static STORE: RefCell<Store> = RefCell::default());

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let [document, path, value] = [(); 3].map(|()| lines.next().unwrap_or_default());
    STORE.with_borrow_mut(|store| {
        store.run("DEL key", []);
        check(&store.run("JSON.SET key $", [document]));
        READS.iter().for_each(|line| check(&store.run(line, [path])));
        WRITES.iter().for_each(|line| check(&store.run(line, [path, value])));
        check_round_trip(store);
        REMOVALS.iter().for_each(|line| check(&store.run(line, [path])));
        check_round_trip(store);
    });
});
