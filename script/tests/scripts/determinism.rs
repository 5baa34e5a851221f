//! A warm and a new engine give the same results.

use squall_resp::{Frame, array};
use squall_script::Limits;

use crate::Replica;

const DISTURBANCE: &str = "cjson.encode_number_precision(2) math.randomseed(5) redis.setresp(3)
    local t = {} for i = 1, 777 do t[{}] = tostring({}) end
    local function f() f() end pcall(f)";

#[test]
fn earlier_runs_do_not_change_a_reply() {
    let limits = Limits { memory_bytes_max: 64 << 20, ..Limits::DEFAULT };
    let mut warm = Replica::with_limits(limits);
    for script in [
        "return {tostring({}), tostring(type), tostring(cjson.null), gcinfo(), \
         collectgarbage('count')}",
        "return {math.random(1e9), cjson.encode(math.pi), true}",
        "local r = {} for k in pairs(_G) do r[#r + 1] = k end return r",
        "local n = 0 local function f() n = n + 1 f() end pcall(f) return n",
        "local t, r = {}, {} for i = 1, 99 do t[{}], t['k' .. i] = i, -i end
         for _, v in pairs(t) do r[#r + 1] = v end assert(#r == 198) return r",
        "local t, r = {}, {} local p = setmetatable({}, {__newindex = t, __metatable = false})
         for i = 1, 99 do local k = {} p[k], t['k' .. i] = 1, i p[k] = nil end
         for _, v in next, t do r[#r + 1] = v end return r",
        "local weak, n = setmetatable({{}}, {__mode = 'v'}), 0
         while weak[1] do n = n + 1 local _ = {n} end return n",
    ] {
        assert_eq!(warm.eval(DISTURBANCE), Frame::Nil);
        let reply = warm.eval(script);
        assert!(!reply.is_error(), "{reply:?}");
        assert_eq!(reply, Replica::with_limits(limits).eval(script), "{script}");
    }
}

#[test]
fn step_limit_has_the_same_edge_in_every_interpreter() {
    let script = "for i = 1, 40 do pcall(cjson.decode, '{') redis.call('echo', i % 7 .. 'a') end";
    let candidates: Vec<u64> = (0..1 << 20).collect();
    let edge = |memory_bytes_max, earlier: &[&str]| {
        candidates.partition_point(|&steps_max| {
            let mut replica = Replica::new();
            earlier.iter().for_each(|script| drop(replica.eval(script)));
            replica.run.limits = Limits { steps_max, memory_bytes_max };
            replica.eval(script).is_error()
        })
    };
    let cold = edge(1 << 30, &[]);
    assert!(0 < cold && cold < candidates.len());
    assert_eq!(edge(1 << 30, &[script, DISTURBANCE]), cold);
    assert_eq!(edge(4 << 20, &[]), cold);
}

#[test]
fn shared_tables_refuse_every_kind_of_write() {
    let mut replica = Replica::new();
    for table in
        ["_G", "redis", "math", "coroutine", "getmetatable(_G)", "getmetatable('').__index"]
    {
        for write in ["t.a = 1", "rawset(t, 1, 1)", "table.insert(t, 1)", "setmetatable(t, {})"] {
            replica.fails(&format!("local t = {table} {write}"), "readonly table");
        }
    }
    replica.fails("loadstring('a = 1')()", "readonly table");
    for name in ["os", "io", "debug", "require", "dofile", "newproxy", "setfenv", "getfenv"] {
        replica.fails(&format!("return {name}"), "nonexistent global");
    }
}

#[test]
fn upvalues_of_a_library_start_again_at_each_call() {
    let mut replica = Replica::new();
    let library =
        "#!lua name=l\nlocal n = 0 redis.register_function('f', function() n = n + 1 return n end)";
    replica.execute(&["FUNCTION", "LOAD", library]);
    for _ in 0..2 {
        assert_eq!(replica.execute(&["FCALL", "F", "0"]), Frame::Integer(1));
    }
}

#[test]
fn arithmetic_produces_one_nan() {
    let script = "local n = tonumber('nan') return {n + 1 .. '', 0 / 0 .. '', math.acos(2) .. ''}";
    assert_eq!(Replica::new().eval(script), array!["-nan", "-nan", "-nan"]);
}
