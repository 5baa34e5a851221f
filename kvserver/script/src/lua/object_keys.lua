-- Stores a surrogate wherever a script uses a table, function or coroutine as a key.
--
-- Lua hashes such objects by address, which would decide the order of a table, when it grows, and
-- so when the collector runs. A surrogate is a light userdata with a serial number as its address.
-- Scripts never see one. The interpreter serves a single run, so nothing here is reset.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, contents, environment = internal.base, internal.contents, internal.environment
local getmetatable, next, rawget, rawset, type = getmetatable, next, rawget, rawset, type

local IS_OBJECT = { table = true, ["function"] = true, thread = true }
-- Lua's limit for a chain of `__index` or `__newindex`.
local CHAIN_MAX = 100

-- Without deletions, the size of `surrogates` does not depend on addresses.
--- `surrogates` maps an object to its surrogate, and `objects` maps it back.
local surrogates, objects, count = {}, {}, 0

local function surrogate(object)
  if not surrogates[object] then
    count = count + 1
    local new = internal.surrogate(count)
    surrogates[object], objects[new] = new, object
  end
  return surrogates[object]
end

local function metamethod(t, name)
  local metatable = getmetatable(t) ~= nil and internal.raw_metatable(t)
  if metatable then return rawget(metatable, name) end
end

--- Also marks `t`, so that `cjson`, `cmsgpack` and replies refuse it and never see a surrogate.
local function store(t, object, value)
  rawset(t, surrogate(object), value)
  internal.unordered[t] = true
end

function base.rawget(t, key) return rawget(contents[t] or t, surrogates[key] or key) end

function base.rawset(t, key, value)
  if contents[t] then internal.refuse_write() end
  if not IS_OBJECT[type(key)] then return rawset(t, key, value) end
  store(t, key, value)
  return t
end

--- `next`, with each surrogate replaced by its object.
local function next_entry(t, previous)
  local key, value = next(contents[t] or t, surrogates[previous] or previous)
  if key == nil then return nil end
  return objects[key] or key, value
end
base.next = next_entry

function base.pairs(t)
  internal.expect("table", t, 1, "pairs")
  return next_entry, t, nil
end

-- Returns true and the value. Otherwise the original instruction finds nothing, either, and passes
-- the object itself to a function `__index`.
environment["#get"] = function(t, key)
  key = surrogates[key]
  if not key then return false end
  for _ = 1, CHAIN_MAX do
    if type(t) ~= "table" then return false end
    local value = rawget(t, key)
    if value ~= nil then return true, value end
    t = metamethod(t, "__index")
  end
end

-- Returns true if it has assigned. The original instruction must not see a table with an object:
-- it inserts the key even before it calls `__newindex`.
environment["#set"] = function(t, key, value)
  if not IS_OBJECT[type(key)] or type(t) ~= "table" then return false end
  for _ = 1, CHAIN_MAX do
    if type(t) ~= "table" then error("attempt to index a " .. type(t) .. " value") end
    local handler = metamethod(t, "__newindex")
    if handler == nil or rawget(t, surrogate(key)) ~= nil then
      store(t, key, value)
      return true
    elseif type(handler) == "function" then
      handler(t, key, value)
      return true
    end
    t = handler
  end
  error("loop in settable")
end
