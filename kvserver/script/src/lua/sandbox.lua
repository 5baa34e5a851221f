-- Hides addresses from scripts, keeps shared tables read-only, and defines the guards of guard/.
--
-- The globals of these files are Lua's originals. Scripts see only what is in `internal.base`.
-- A replacement calls the original by its usual name, because error messages quote that name.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local charge, environment, unordered = internal.charge, internal.environment, internal.unordered
local next, rawget, select, tonumber, type = next, rawget, select, tonumber, type
local floor, pow, STEP_BYTES = math.floor, math.pow, internal.STEP_BYTES

local base = { _VERSION = _VERSION, getmetatable = getmetatable, rawequal = rawequal, type = type }
internal.base = base

local HAS_ADDRESS = { table = true, ["function"] = true, thread = true }

--- Raises the error of `luaL_checktype` for argument `position` of the function `name`.
local function expect(kind, value, position, name)
  if type(value) ~= kind then
    local text = "bad argument #%d to '%s' (%s expected, got %s)"
    error(string.format(text, position, name, kind, type(value)))
  end
end
internal.expect = expect

--- Returns `value`, after a charge for reading it if it is a long string.
local function charge_string(value)
  if type(value) == "string" and #value > 128 then charge(#value / STEP_BYTES) end
  return value
end
internal.charge_string = charge_string

-- Printing a number and interning a string cost far more than their instructions.
--- A call of `charge` has a cost of its own, so small amounts add up here first.
local debt = 0

local function charge_new_string(value)
  debt = debt + 80 + (type(value) == "string" and #value / STEP_BYTES or 0)
  if debt > 2000 then
    charge(debt)
    debt = 0
  end
  return value
end

-- Clamps an argument that C converts to an integer: x86 and ARM overflow differently.
function internal.int(value)
  local number = type(value) == "number" and value or value and tonumber(charge_string(value))
  if not number then return value end
  if number > 2147483647 then return 2147483647 end
  return number >= -2147483648 and number or -2147483648
end

-- Read-only tables ------------------------------------------------------------------------------

-- A read-only table is an empty proxy. This maps it to its content.
local contents = {}

local function refuse_write() error("Attempt to modify a readonly table") end

--- Returns the proxy. For it, `getmetatable` returns `visible_metatable` or false.
local function freeze(content, visible_metatable)
  local proxy = setmetatable({}, {
    __index = content, __newindex = refuse_write, __metatable = visible_metatable or false,
  })
  contents[proxy] = content
  return proxy
end
internal.freeze, internal.contents, internal.refuse_write = freeze, contents, refuse_write

-- Numbers instead of addresses ------------------------------------------------------------------

-- Neither `ids` nor `unordered` is weak: their sizes would then depend on addresses.
local ids, id_count = nil, 0

--- Called at the end of each run, so that the next one starts from the same state.
function internal.reset_sandbox()
  debt = 0
  if not ids then return end
  ids, id_count = nil, 0
  for t in next, unordered do unordered[t] = nil end
end

--- Numbers values from 1, in the order of their first use in this run.
local function id(value)
  ids = ids or {}
  if not ids[value] then
    id_count = id_count + 1
    ids[value] = id_count
  end
  return ids[value]
end

--- Finds a metamethod as the virtual machine does: also if `__metatable` hides the metatable.
local function metamethod(value, name)
  local metatable = getmetatable(value) ~= nil and internal.raw_metatable(value)
  if metatable then return rawget(metatable, name) end
end

function base.tostring(...)
  local value = ...
  if HAS_ADDRESS[type(value)] and metamethod(value, "__tostring") == nil then
    return string.format("%s: 0x%012x", type(value), id(value))
  end
  return charge_new_string(tostring(...))
end

function base.setmetatable(...)
  if contents[...] then refuse_write() end
  return setmetatable(...)
end

-- Order of keys ---------------------------------------------------------------------------------

-- Marks every table in which an assignment to `t[key]` may store a key that hashes by address.
local function note_key(t, key)
  if not HAS_ADDRESS[type(key)] then return end
  id(key)
  --- Lua's limit for a chain of `__newindex`.
  for _ = 1, 100 do
    if type(t) ~= "table" or contents[t] then return end
    unordered[t] = unordered[t] or true
    t = metamethod(t, "__newindex")
  end
end

--- Stands for nil, which cannot be a key, as the predecessor of the first key.
local FIRST = {}

-- Maps each key to the next one: numbers, strings, then the others in the order of first use.
-- The count of instructions must not depend on the order in which `next` finds the keys.
local function sort_keys(t)
  local numbers, strings, others, by_id, steps = {}, {}, {}, {}, 0
  --- These can be keys, too, but `note_key` gives them no number.
  id(false) id(true) id(cjson.null)
  for key in next, t do
    steps = steps + 100
    if type(key) == "number" then
      numbers[#numbers + 1] = key
    elseif type(key) == "string" then
      strings[#strings + 1], steps = key, steps + #key
    else
      others[#others + 1], by_id[-ids[key]] = ids[key], key
    end
  end
  charge(steps)
  local following, previous = {}, FIRST
  for _, keys in ipairs({ numbers, strings, others }) do
    table.sort(keys)
    for _, key in ipairs(keys) do
      if keys == others then key = by_id[-key] end
      following[previous], previous = key, key
    end
  end
  return following
end

--- `next`, in an order that does not depend on addresses. `unordered[t]` is true until the first
--- traversal, and then the result of `sort_keys`. The loop skips keys that were deleted since.
local function stable_next(t, key)
  if not unordered[t] then return next(contents[t] or t, key) end
  if key == nil or unordered[t] == true then unordered[t] = sort_keys(t) end
  if key == nil then key = FIRST end
  repeat
    key = unordered[t][key]
    if key == nil then return nil end
  until rawget(t, key) ~= nil
  return key, rawget(t, key)
end
base.next = stable_next

function base.pairs(t)
  expect("table", t, 1, "pairs")
  return stable_next, t, nil
end

function base.rawget(t, key) return rawget(contents[t] or t, key) end

function base.rawset(t, key, value)
  if contents[t] then refuse_write() end
  note_key(t, key)
  return rawset(t, key, value)
end

-- Guards ----------------------------------------------------------------------------------------

--- Converts a value as arithmetic does. Returns nil if that is not possible.
local function operand(value) return tonumber(charge_string(value)) end

environment["#key"] = note_key
environment["#compare"] = charge_string
environment["#concat"] = charge_new_string

environment["#values"] = function(...)
  local count = select("#", ...)
  if count > 32 then charge(count) end
end

--- This guard and the next return nil if an operand is not a number. The original instruction then
--- calls a metamethod or raises the error.
environment["#modulo"] = function(a, b)
  if type(a) ~= "number" or type(b) ~= "number" then a, b = operand(a), operand(b) end
  return a and b and a - floor(a / b) * b
end

environment["#power"] = function(a, b)
  a, b = operand(a), operand(b)
  return a and b and pow(a, b)
end
