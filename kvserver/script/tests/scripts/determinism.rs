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
fn short_runs_do_not_move_the_moments_of_charges() {
    let script = "local n = 0 for i = 1, 300 do n = n + os.clock() end return n .. ''";
    let expected = Replica::new().eval(script);
    let mut warm = Replica::new();
    for earlier in ["return 1", "for i = 1, 777 do end", "error('mine')", "redis.call('set')"] {
        warm.eval(earlier);
        assert_eq!(warm.eval(script), expected, "{earlier}");
    }
}

#[test]
fn overflow_of_the_stack_does_not_move_the_next_one() {
    let script = "local n = 0 local function f() n = n + 1 f() end pcall(f) return n";
    let mut replica = Replica::new();
    assert_eq!(replica.eval(script), replica.eval(script));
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
    for name in ["io", "debug", "require", "dofile", "newproxy", "setfenv", "getfenv"] {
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

/// Returns the distinct replies of engines that are alive together, so their addresses differ.
fn distinct_replies(has_safeguards: bool, limits: Limits, script: &str) -> Vec<Frame> {
    let mut replicas = [(); 4].map(|()| Replica::with_limits(limits));
    let mut replies = Vec::from_iter(replicas.iter_mut().map(|replica| {
        replica.host.has_safeguards = has_safeguards;
        replica.eval(script)
    }));
    replies.dedup();
    replies
}

#[test]
fn addresses_of_keys_decide_neither_sizes_nor_collections() {
    let length_after_deletions = "local lengths = {}
        for round = 1, 200 do
          local t, keys = {1, 2, 3, 4, 5, 6, 7, 8}, {}
          for i = 1, 5 do keys[i] = {} t[keys[i]] = i end
          for i = 1, 5 do t[keys[i]] = nil end
          for i = 2, 7 do t[i] = nil end
          for i = 1, 5 do rawset(t, function() end, i) end
          lengths[round] = #t
        end
        return lengths";
    let moments_of_collections = "local weak, moments = setmetatable({}, {__mode = 'v'}), {}
        for round = 1, 300 do
          local t = {}
          for i = 1, 40 do local key = {} t[key] = i t[key] = i % 3 == 0 or nil end
          if not weak[1] then weak[1], moments[#moments + 1] = {}, round end
          local garbage = ('a'):rep(9000 + round)
        end
        assert(#moments > 2) return moments";
    let small = Limits { memory_bytes_max: 4 << 20, ..Limits::DEFAULT };
    assert!(distinct_replies(false, small, length_after_deletions).len() > 1);
    for limits in [small, Limits { memory_bytes_max: 8 << 20, ..small }] {
        for script in [length_after_deletions, moments_of_collections] {
            let replies = distinct_replies(true, limits, script);
            assert!(matches!(replies[..], [Frame::Array(_)]), "{script}: {replies:?}");
        }
    }
}

#[test]
fn objects_as_keys_behave_as_in_lua_and_the_script_writes_once() {
    let script = "redis.call('set')
        local a, b, c, seen = {}, type, coroutine.create(function() end), {}
        local t = {[a] = 1, [b] = false, x = 3}
        assert(t[a] == 1 and t[b] == false and t[c] == nil and rawget(t, a) == 1)
        assert(rawset(t, c, 4) == t and loadstring('local t, k = ... return t[k]')(t, c) == 4)
        for key, value in pairs(t) do assert(t[key] == value) t[key], seen[key] = nil, true end
        assert(next(t) == nil and seen[a] and seen[b] and seen[c] and seen.x)

        local heir = setmetatable({}, {__index = seen, __newindex = t})
        heir[a] = 5
        assert(heir[a] == true and t[a] == 5 and next(heir) == nil and next(t) == a)
        local echo = setmetatable({}, {
          __index = function(_, key) return key end,
          __newindex = function(self, key, value) rawset(self, value, key) end,
        })
        echo[a] = b
        assert(echo[a] == a and echo[b] == a)
        echo[b] = 6
        assert(echo[b] == 6)

        assert(not pcall(function() math[a] = 1 end) and not pcall(function() t.y[a] = 1 end))
        assert(not pcall(cmsgpack.pack, t))
        return 1";
    let mut replica = Replica::new();
    assert_eq!(replica.eval(script), Frame::Integer(1));
    assert_eq!(replica.host.calls.len(), 1);

    let library = "#!lua name=l\nlocal key = {} local t = {[key] = 7}
        redis.register_function('f', function() return t[key] end)";
    replica.execute(&["FUNCTION", "LOAD", library]);
    assert_eq!(replica.execute(&["FCALL", "f", "0"]), Frame::Integer(7));
}

#[test]
fn literals_have_the_same_powers_and_remainders_as_variables() {
    // glibc and the crate libm round about one power in ten differently.
    let script = "local differences = 0
        for i = 1, 99 do
          local a, b = i + 0.37, 1.5 + i / 64
          for form, wanted in pairs({
            ['%.17g ^ %.17g'] = a ^ b,
            ['(%.17g) --[[ 1 ]] ^ - -%.17g'] = a ^ b,
            ['(nil or %.17g) ^ (1 and %.17g)'] = a ^ b,
            ['%.17g %% %.17g'] = a % b,
          }) do
            if loadstring('return ' .. form:format(a, b))() ~= wanted then
              differences = differences + 1
            end
          end
        end
        return differences";
    assert_eq!(Replica::new().eval(script), Frame::Integer(0));

    let tricky = r#"local a1 = 2^3
        (type)(a1) -- it's 1
        return {a1, 0x10, 1e+2, .5e1, '\'1' ..2, "2^3", [==[]]4]==], --[[ " ]] -2^2, 2^53 % 10}"#;
    assert_eq!(
        Replica::new().eval(tricky),
        array![8_i64, 16_i64, 100_i64, 5_i64, "'12", "2^3", "]]4", -4_i64, 2_i64]
    );
}
