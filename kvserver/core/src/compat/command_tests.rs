//! The released functions that run a command on a bare store.

use bytes::Bytes;
use squall_api::limits::Limits;

use super::command::{Kind, execute, find, may_grow, query, validate};
use crate::command::tests::{show, words};
use crate::command::{Context, Refusal, refusal_reply};
use crate::store::Store;

const CONTEXT: Context = Context { now_ms: 1_000_000, value_bytes_max: 1000 };

#[test]
fn validation_execution_and_query_agree() {
    let mut store = Store::new(1);
    for (line, expected) in [
        ("set a 1 px 1500", "OK"),
        ("incr a", "2"),
        ("mget a b", "[\"2\" nil]"),
        ("pttl a", "1500"),
        ("get", "-ERR wrong number of arguments for 'get' command"),
        ("set a 1 nx xx", "-ERR syntax error"),
        ("scan x", "-ERR invalid cursor"),
        ("transaction 0 2 incr", "-ERR syntax error"),
    ] {
        let arguments = words(line);
        assert_eq!(show(&execute(&mut store, &CONTEXT, &arguments)), expected, "{line}");
        match validate(&arguments, &Limits::DEFAULT) {
            Err(refusal) => assert_eq!(show(&refusal), expected, "{line}"),
            Ok(_) if find(&arguments).unwrap().kind() == Kind::Read => {
                assert_eq!(show(&query(&store, &CONTEXT, &arguments)), expected, "{line}");
            }
            Ok(_) => assert!(!expected.starts_with('-'), "{line}"),
        }
    }
}

#[test]
fn commands_of_the_connection_do_not_reach_the_store() {
    let mut store = Store::new(1);
    let ping = words("ping");
    let refused = "-ERR 'ping' is not a command of the store";
    assert_eq!(show(&execute(&mut store, &CONTEXT, &ping)), refused);
    assert_eq!(show(&query(&store, &CONTEXT, &ping)), refused);
    assert_eq!(show(&query(&store, &CONTEXT, &words("set a 1"))), "-ERR 'set' is not a read");
}

#[test]
fn commands_that_may_grow_the_store() {
    let may_grow = |line: &str| may_grow(&words(line));
    for line in [
        "set a 1",
        "append a b",
        "mset a 1",
        "cas a 1 2",
        "transaction 0 2 del a 2 incr a",
        "incr a",
    ] {
        assert!(may_grow(line), "{line}");
    }
    for line in [
        "del a",
        "expire a 1",
        "get a",
        "flushall",
        "cad a 1",
        "transaction 0 2 del a 2 get a",
        "ping",
    ] {
        assert!(!may_grow(line), "{line}");
    }
}

#[test]
fn limits_on_keys_and_values() {
    let limits = Limits { key_bytes_max: 3, value_bytes_max: 5, request_bytes_max: 1000 };
    let check = |line: &str, expected: Option<&str>| {
        let result = validate(&words(line), &limits).err().map(|reply| show(&reply));
        assert_eq!(result.as_deref(), expected, "{line}");
    };
    check("set abc 12345", None);
    check("set abcd 1", Some("-ERR key is 4 bytes, the limit is 3 (key_bytes_max)"));
    check("set a 123456", Some("-ERR value is 6 bytes, the limit is 5 (value_bytes_max)"));
    check("mset a 1234 b 1234", None);
    check("mset a 1234 bbbb 1234", Some("-ERR key is 4 bytes, the limit is 3 (key_bytes_max)"));
    check("del a b cccc", Some("-ERR key is 4 bytes, the limit is 3 (key_bytes_max)"));
    check("echo 12345", None);
    let refusal = |name: &'static str, argument, bytes| {
        show(&refusal_reply(&Refusal { name: Bytes::from(name), argument, bytes }, &limits))
    };
    assert_eq!(refusal("GET", Some(1), 9), "-ERR key is 9 bytes, the limit is 3 (key_bytes_max)");
    assert_eq!(
        refusal("SET", Some(2), 9),
        "-ERR value is 9 bytes, the limit is 5 (value_bytes_max)"
    );
    assert_eq!(
        refusal("MSET", None, 1001),
        "-ERR request is at least 1001 bytes, the limit is 1000 (request_bytes_max)"
    );
}
