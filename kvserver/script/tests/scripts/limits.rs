//! Scripts that would run for ever, fill the memory or overflow the stack.

use squall_resp::Frame;
use squall_script::{Limits, STACK_BYTES_MIN};

use crate::Replica;

const SMALL_HEAP: Limits = Limits { memory_bytes_max: 16 << 20, ..Limits::DEFAULT };

#[test]
fn endless_work_stops_and_leaves_nothing() {
    let mut replica = Replica::with_limits(Limits { steps_max: 2_000_000, ..Limits::DEFAULT });
    for work in [
        "spin()",
        "pcall(spin)",
        "xpcall(spin, spin)",
        "xpcall(error, spin)",
        "load(spin)",
        "coroutine.resume(coroutine.create(spin))",
        "pcall(coroutine.wrap(spin))",
        "big:find('.-.-.-.-b')",
        "big:gsub('', big)",
        "big:upper()",
        "big:rep(9)",
        "local _ = big .. big",
        "local _ = big < big",
        "table.sort({big, big, big})",
        "table.insert({}, -2^31, 1)",
        "pcall(table.concat, {big, big, {}})",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^30] = 1})",
        "local t = {} t[1], t[2] = t, t return t",
        "local t = {} for i = 1, 9 do t[i] = t end cmsgpack.pack(t)",
        "redis.pcall('slow') return 1",
    ] {
        let start =
            "redis.call('set') local big, spin = ('a'):rep(1e6), function() while 1 do end end";
        replica.fails(&format!("{start} while 1 do {work} end"), "script-steps-max");
        assert!(replica.host.calls.is_empty(), "{work}");
    }
}

#[test]
fn lack_of_memory_cannot_be_caught() {
    let mut replica = Replica::with_limits(SMALL_HEAP);
    for work in [
        "local s = 'a' while 1 do s = s .. s end",
        "local t = {} for i = 1, 1e9 do t[i] = {} end",
        "string.rep('a', 1e18)",
    ] {
        for catch in [
            "f()",
            "pcall(f)",
            "xpcall(f, type)",
            "xpcall(error, f)",
            "coroutine.resume(coroutine.create(f))",
        ] {
            replica.fails(
                &format!("redis.call('set') local function f() {work} end {catch}"),
                "script-memory-max",
            );
            assert!(replica.host.calls.is_empty());
        }
    }
}

#[test]
fn script_with_much_garbage_repeats_and_writes_once() {
    let mut replica = Replica::with_limits(SMALL_HEAP);
    let script = "redis.call('set') local s = '' for i = 1, 2e4 do s = s .. 'a' end return #s";
    assert_eq!(replica.eval(script), Frame::Integer(20_000));
    assert_eq!((replica.host.calls.len(), replica.host.rollbacks), (1, 1));
}

#[test]
fn ordinary_error_keeps_the_writes() {
    let mut replica = Replica::new();
    replica.fails("redis.call('set') error('mine')", "user_script:1: mine");
    assert_eq!(replica.host.calls.len(), 1);
}

#[test]
fn deep_recursion_fails_within_half_of_the_stack() {
    let check = || {
        let mut replica = Replica::new();
        for (work, problem) in [
            ("local function f() f() end f()", "stack"),
            ("local function f() ('a'):gsub('.', f) end f()", "stack"),
            ("local function f() coroutine.wrap(f)() end f()", "stack"),
            ("string.find('', ('a*'):rep(1e5))", "too complex"),
            ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))", "nested"),
            ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "nesting"),
            ("cmsgpack.unpack(('\\145'):rep(1e5))", "nested"),
            ("assert(loadstring(('('):rep(1e5)))", "syntax levels"),
        ] {
            let script = format!(
                "local function nest(n)
                   if n == 0 then {work} else table.sort({{1, 2}}, function() nest(n - 1) end) end
                 end
                 nest(185)"
            );
            replica.fails(&script, problem);
        }
    };
    std::thread::Builder::new()
        .stack_size(STACK_BYTES_MIN / 2)
        .spawn(check)
        .unwrap()
        .join()
        .unwrap();
}
