//! Calls share the result of a library's top level, but none sees what an earlier one has done.

use squall_resp::Frame;
use squall_script::Limits;

use crate::Replica;
use crate::log_lines::LogLines;

fn with_library(top_level: &str, body: &str) -> Replica {
    let mut replica = Replica::new();
    let library =
        format!("#!lua name=l\n{top_level} redis.register_function('F', function() {body} end)");
    assert_eq!(replica.execute(&["FUNCTION", "LOAD", &library]), "l".into());
    replica
}

fn call(replica: &mut Replica) -> Frame {
    replica.execute(&["FCALL", "f", "0"])
}

#[test]
fn no_write_reaches_the_next_call() {
    let counter = "local function new() local n = 0 return function() n = n + 1 return n end end";
    for (top_level, body) in [
        ("local n = 0", "n = n + 1 return n"),
        ("local n = 0", "local function inner() n = n + 1 end inner() return n"),
        (&format!("{counter} local count = new()"), "return count()"),
        ("local t = {}", "t.n = (t.n or 0) + 1 return t.n"),
        ("local t = {{}}", "t[1][#t[1] + 1] = 1 return #t[1]"),
        ("local t = (function(...) return arg end)()", "t.n = t.n + 1 return t.n"),
        ("local t = {}", "rawset(t, #t + 1, 1) return #t"),
        ("local t = {}", "table.insert(t, 1) return #t"),
        ("local t = {}", "table.insert(t, 1, 1) return #t"),
        ("local t = {2, 1}", "return table.remove(t)"),
        ("local t = {1, 0}", "local first = t[1] table.sort(t) return first"),
        ("local t = {}", "local n = t.n or 1 setmetatable(t, {__index = {n = 2}}) return n"),
        ("local t = {}", "setmetatable({}, {__newindex = t})[#t + 1] = 1 return #t"),
        (
            "local t = {}",
            "local m = {} local p = setmetatable({}, m) m.__newindex = t \
                          p[#t + 1] = 1 return #t",
        ),
        ("local t = {} local m = {__newindex = t}", "setmetatable({}, m)[#t + 1] = 1 return #t"),
        ("local t, k = {}, '__newindex'", "setmetatable({}, {[k] = t})[#t + 1] = 1 return #t"),
        ("local t = {}", "setmetatable({}, rawset({}, '__newindex', t))[#t + 1] = 1 return #t"),
        ("local t = {}", "loadstring('local t = ... t[#t + 1] = 1')(t) return #t"),
        ("local t = {}", "coroutine.wrap(function() t[#t + 1] = 1 end)() return #t"),
        ("local t = {}", "t[#t + 1] = 1 t[t] = 1 return #t"),
        ("local digits = ('123'):gmatch('.')", "return digits() + 0"),
        ("local digits = ('123'):gfind('.')", "return digits() + 0"),
    ] {
        let mut replica = with_library(top_level, body);
        for _ in 0..3 {
            assert_eq!(call(&mut replica), Frame::Integer(1), "{body}");
        }
    }
}

#[test]
fn write_before_an_error_does_not_reach_the_next_call() {
    let mut replica = with_library("local n = 0", "n = n + 1 error('seen ' .. n)");
    let first = call(&mut replica);
    assert!(first.is_error());
    assert_eq!(call(&mut replica), first);
}

#[test]
fn call_needs_the_same_steps_after_a_restart_and_none_for_the_top_level() {
    let top_level = "local t = {} for i = 1, 5000 do t[i] = i end";
    let candidates: Vec<u64> = (0..1 << 14).collect();
    let mut replica = with_library(top_level, "for i = 1, 500 do t[i] = t[i] .. '' end");
    let mut edge = |prepare: fn(&mut Replica)| {
        candidates.partition_point(|&steps| {
            replica.run.limits = Limits::DEFAULT;
            prepare(&mut replica);
            replica.run.limits.steps_max = 8 * steps;
            call(&mut replica).is_error()
        })
    };
    let after_restart = edge(|replica| replica.engine = Default::default());
    assert!(0 < after_restart && after_restart < candidates.len());
    assert_eq!(edge(|replica| drop(call(replica))), after_restart);

    let mut reader = with_library(top_level, "return #t");
    reader.run.limits.steps_max = 2000;
    assert_eq!(call(&mut reader), Frame::Integer(5000));
}

#[test]
fn replaced_library_runs_its_own_top_level() {
    let mut replica = with_library("local n = 1", "return n");
    assert_eq!(call(&mut replica), Frame::Integer(1));
    let library = "#!lua name=l\nlocal n = 2 redis.register_function('f', function() return n end)";
    replica.execute(&["FUNCTION", "LOAD", "REPLACE", library]);
    assert_eq!(call(&mut replica), Frame::Integer(2));
}

#[test]
fn top_level_runs_once_for_calls_that_write_only_their_own_values() {
    let lines = LogLines::start();
    let mut replica = with_library(
        "redis.log(redis.LOG_WARNING, 'top level runs')
        local names, class = {'a', 'b'}, {} class.__index = class
        function class:add(name) table.insert(self, name) self.last = name end",
        "local list, count = setmetatable({}, class), 0
        local function add(name) list:add(name) count = count + 1 end
        for _, name in ipairs(names) do add(name) end
        return count",
    );
    for _ in 0..5 {
        assert_eq!(call(&mut replica), Frame::Integer(2));
    }
    // Once for `FUNCTION LOAD`, and once for the calls.
    assert_eq!(lines.count(), 2);
}
