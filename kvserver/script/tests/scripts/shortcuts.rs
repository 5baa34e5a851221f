//! The shortcuts of feature level 6 give the results of the general code, which lower levels run.

use squall_resp::Frame;

use crate::Replica;

/// `try(f, ...)` records the results or the error of a call.
const RECORDER: &str = r"local seen = {}
    local function note(...)
      local line = {}
      for i = 1, select('#', ...) do
        local value = select(i, ...)
        line[i] = type(value) == 'number' and struct.pack('d', value) .. value or tostring(value)
      end
      seen[#seen + 1] = table.concat(line, ' ')
    end
    local function try(...) note(pcall(...)) end
    local long = ('ab,'):rep(2000)
    local numbers = {0, -0, 1, -1, 2, 7, -7, 0.5, -0.3, 2.5, 255, 256, 300, 1e-20, -1e-20, 1e-310,
      2^31, 1e14 - 1, 1e14, 2^52, -2^52, 2^53 + 2, 1e300, -1e300, 1/0, -1/0, 0/0}
    numbers[2] = -numbers[1]
    local values = {'', '3', 'ab', 'a\0b', '\255', long, true, false, {}, unpack(numbers)}
    local function each(list, f) for i = 0, #list do f(list[i]) end end
";

#[track_caller]
fn assert_same(work: &str) {
    let [general, quick] = [false, true].map(|has_safeguards| {
        let mut replica = Replica::new();
        replica.host.has_safeguards = has_safeguards;
        match replica.eval(&format!("{RECORDER} {work} return seen")) {
            Frame::Array(lines) if !lines.is_empty() => lines,
            other => panic!("{other:?}"),
        }
    });
    for (number, (general, quick)) in general.iter().zip(&quick).enumerate() {
        assert_eq!(general, quick, "line {number}");
    }
    assert_eq!(general.len(), quick.len());
}

#[test]
fn operators_have_the_general_results() {
    assert_same(
        "each(values, function(a)
          try(function() return a % 7, a % 1, a % 4294967295, a % 0.1, a % -3, 9 % a end)
          try(function() return a < 'b' end)
          try(function() local t = {} t[a] = 1 return t[a] end)
          try(bit.bnot, a) try(math.sqrt, a) try(bit.band, a)
          each(values, function(b)
            try(bit.bxor, a, b) try(bit.rol, a, b) try(math.fmod, a, b)
            try(function() return a % b, a ^ b end)
            try(function() return a <= b end)
          end)
        end)
        for i = -20, 20 do for j = -3, 3, 0.75 do note(i % j, i % 3, (i * j) % 5) end end",
    );
}

#[test]
fn guards_beyond_the_first_256_constants_work() {
    let constants: String = (1000..1300).map(|number| format!("{number},")).collect();
    assert_same(&format!(
        "each(values, function(a) try(function()
          local t, b = {{{constants}}}, a
          t[a] = a <= b
          return t[a], a % b
        end) end)"
    ));
}

#[test]
fn string_functions_have_the_general_results() {
    assert_same(
        "each(values, function(a)
          for _, name in ipairs({'lower', 'upper', 'reverse', 'char', 'byte', 'format'}) do
            try(string[name], a)
          end
          try(string.byte, 'hello', a) try(string.char, 65, a) try(tonumber, a) try(tonumber, 11, a)
          try(string.find, 'a3b3', '3', a, true) try(string.find, a, 'b', 1, true)
          try(string.find, 'a3b', a, -2, true) try(string.sub, a, 2)
          try(string.rep, a, 2) try(string.rep, '', type(a) ~= 'number' and a or 3)
          each(numbers, function(b) try(string.sub, 'hello', a, b) end)
          for form in ([[s 5s -5s 05s .1s d i 5d -5d 05d .3d +d 005d -05d 100d x 08x X f .0f .2f
              9.3f 09.3f -9.f .99f .100f g q c % 5% y]]):gmatch('%S+') do
            try(string.format, '<%' .. form .. '>', a)
          end
        end)
        try(string.format, '%s %s', 1) try(string.format, 'a%') try(string.format, 'a\\0%d', 1, 2)",
    );
}

#[test]
fn patterns_have_the_general_results() {
    assert_same(
        "each({'', 'a,bb,,c=1', 'x\\255y\\0z', 12.5, long}, function(s)
          each({'', '[^,]+', '[^,]*', '(%a)(%a?)', '()b', '^a', '.$', '%f[%a]%a', '%b,,', '(', 'b[',
              'c%', '(b)%1', '%2', 2, 'b', 'b+,', 'b-,', 'c?=', '*', '$', ')'}, function(pattern)
            try(function()
              local found, step = {}, string.gmatch(s, pattern)
              for a, b in step do found[#found + 1] = a .. ':' .. tostring(b) end
              return table.concat(found, '|'), select('#', step())
            end)
            each({string.upper, {a = 1, b = false, bb = long}, function() return {} end, '<%0>'},
              function(replacement) try(string.gsub, s, pattern, replacement) end)
          end)
        end)",
    );
}

#[test]
fn table_functions_have_the_general_results() {
    assert_same(
        "local function lists()
          local heir = setmetatable({1}, {__index = {5, 6}})
          return {{}, {3, 1, 2}, {'b', long, 'a'}, {1, 'a', 2}, {{}, {}}, heir, math, 'text', 5}
        end
        local function walk(iterate, t)
          local count = 0
          for _ in iterate(t) do count = count + 1 end
          return count
        end
        local function change(f, ...)
          local count, arguments = select('#', ...), {...}
          each(lists(), function(t)
            try(function() return f(t, unpack(arguments, 1, count)) end)
            try(unpack, t)
          end)
        end
        change(table.insert) change(table.insert, 9) change(table.insert, 1, 9)
        change(table.remove) change(table.remove, 1)
        change(table.sort) change(table.sort, rawequal) change(table.sort, 1)
        change(table.sort, function(a, b) return a > b end)
        change(table.concat) change(table.concat, ',') change(table.concat, {})
        change(table.concat, ',', 2) change(unpack, 2)
        each(lists(), function(t) try(walk, ipairs, t) try(walk, pairs, t) end)
        each(values, function(a) try(select, a, 1, 2) end)
        try(note) try(note, nil) try(note, 1, nil) try(note, 1, 2, nil) try(note, 1, 2, 3, nil)
        try(pcall, pcall, error, 'inner') try(nil, 1) try(function(a) error(a, 2) end, 'level')",
    );
}

#[test]
fn commands_have_the_general_words() {
    assert_same(
        "local many = {} for i = 1, 70 do many[i] = i end
        for _, call in ipairs({redis.call, redis.pcall, redis.acl_check_cmd}) do
          local function show(...)
            local succeeded, reply = pcall(call, ...)
            note(succeeded, type(reply) == 'table' and cjson.encode(reply) or reply)
          end
          show() show(nil) show('set', nil) show('set', unpack(many)) show('echo', unpack(many))
          each({'set', '', '\\255', 7, true, false, {}, type}, function(word)
            show(word) show(word, 'a') show('echo', word, 2^53)
          end)
        end",
    );
}

#[test]
fn serialized_strings_keep_all_bytes() {
    assert_same(
        r#"each({'', 'é', '\255', 'a"b', '\0', '\n'}, function(s)
          s = s or 'a'
          local json, msgpack = {cjson.encode, cjson.decode}, {cmsgpack.pack, cmsgpack.unpack}
          for _, codec in ipairs({json, msgpack}) do
            local text = codec[1]({[s] = {s, {}, 1.5}})
            note(text, codec[2](text)[s][1], codec[2](codec[1](s)))
          end
          note(unpack(redis.call('echo', s, s)))
        end)
        local wide = {}
        for i = 1, 20 do wide['k' .. i] = {n = i} note(cmsgpack.pack(wide, {1, a = 2})) end"#,
    );
}

#[test]
fn register_that_may_hold_an_object_keeps_its_guard() {
    for work in [
        "local k = 1 for i = 1, 2 do t[k] = i k = o end",
        "local k = 1 if t then k = o end t[k] = 1",
        "local k = 1 k = t.none or o t[k] = 1",
        "local k = 1 local function set() k = o end k = 2 set() t[k] = 1",
        "for i = 1, 1 do i = o t[i] = 1 end",
        "for i = 1, 1 do (function() i = o end)() t[i] = 1 end",
        "do local a, b, c, d = 1, 2, 3, 4 end for _, k in ipairs({o}) do t[k] = 1 end",
        "local k = 1 repeat t[k] = 1 local was = k k = o until was == o",
        "t[o + 1] = 1",
        "t[-o] = 1",
        "t[o % 2] = 1",
        "t[1 .. o] = 1",
        "local k = 1 k = (function(...) return ... end)(o) t[k] = 1",
    ] {
        let start = "local function same(a, b) return type(a) == 'table' and a or b end
            local methods = {__add = same, __unm = same, __mod = same, __concat = same}
            local t, o = {}, setmetatable({}, methods)";
        let mut replica = Replica::new();
        assert_eq!(replica.eval(&format!("{start} {work}")), Frame::Nil, "{work}");
        assert_eq!(replica.host.rollbacks, 1, "{work}");
    }
}
