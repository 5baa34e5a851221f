-- The globals that scripts see, and the entry points `run` and `register`.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, freeze, protect = internal.base, internal.freeze, internal.protect
local select = select

-- Set only during a run.
--- `host` is `call_host` of host_call.rs. `registered` has the functions during FUNCTION LOAD.
--- Until calls.lua replaces this, FCALL runs the top level again.
--- It keeps only the callback that has `wanted_name`.
local host, registered, wanted_name, wanted_callback

function redis.call(...)
  local reply, is_error = host({ ... }, select("#", ...))
  if is_error then error(reply) end
  return reply
end

function redis.pcall(...) return (host({ ... }, select("#", ...))) end

function redis.acl_check_cmd(...)
  local reply, is_error = host({ ... }, select("#", ...), true)
  if is_error then error(reply) end
  return reply
end

function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

--- Copies the fields of `source` to `target`, and returns `target`.
local function with(target, source)
  for key, value in pairs(source) do target[key] = value end
  return target
end

function cjson.new() return with({}, cjson) end

for _, name in ipairs({ "bit", "cjson", "cmsgpack", "math", "redis", "struct" }) do
  base[name] = freeze(_G[name])
end

base.os = freeze(os) -- safeguards
-- Valkey's names. Its first release has the API of Redis 7.0. See dialect.rs for the marks.
local valkey = { VALKEY_VERSION = "7.2.4", VALKEY_VERSION_NUM = 0x070204 } -- safeguards
valkey.SERVER_NAME, base.server = "squall", base.redis -- safeguards
with(redis, valkey) -- safeguards

--- The metatable for globals: reading one that does not exist is an error.
local STRICT = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. base.tostring(name) .. "'")
  end,
}

--- Completes `content` as a table of globals.
local function globals(content)
  content._G = freeze(content, freeze(STRICT))
  return setmetatable(with(content, base), STRICT)
end

--- The table `redis` as the top level of a library sees it. It cannot call commands.
local loading_redis = {}
for name, value in pairs(redis) do
  if name == "log" or string.find(name, "^LOG_") or string.find(name, "^REDIS_") then
    loading_redis[name] = value
  end
end

function loading_redis.register_function(...)
  if not wanted_name then return internal.add_function(registered, ...) end
  local name, callback = internal.name_and_callback(...)
  if name == wanted_name then wanted_callback = callback end
end

-- KEYS and ARGV are never nil, because that could change the order of the globals.
local for_scripts, for_functions = globals({ KEYS = false, ARGV = false }), globals({})
local for_loading = setmetatable({ redis = freeze(setmetatable(loading_redis, STRICT)) }, STRICT)
with(loading_redis, valkey) -- safeguards
for_loading.server = for_loading.redis -- safeguards

--- The user's code has one fixed environment. `scope.__index` selects the globals that it shows.
local scope = { __index = for_scripts, __newindex = internal.refuse_write }
setmetatable(internal.environment, scope)
internal.scopes = { scope, for_scripts, for_functions, for_loading, loading_redis } -- safeguards

--- Forgets everything about the run, and passes on its results.
local function finish(...)
  host, registered, wanted_name, wanted_callback = nil, nil, nil, nil
  for_scripts.KEYS, for_scripts.ARGV = false, false
  internal.reset_sandbox()
  return ...
end

-- Runs a script, or the function `name` of a library.
--- Returns what `protect` returns.
function internal.run(chunk, call_host, keys, arguments, name)
  host = call_host
  if not name then
    scope.__index, for_scripts.KEYS, for_scripts.ARGV = for_scripts, keys, arguments
    return finish(protect(chunk))
  end
  return finish(protect(function()
    -- The top level runs again, so that no upvalue survives from an earlier call.
    scope.__index, wanted_name = for_loading, name
    chunk()
    scope.__index, wanted_name = for_functions, nil
    return wanted_callback(keys, arguments)
  end))
end

-- Returns the functions of a library, and the text of an error if there was one.
function internal.register(chunk)
  scope.__index, registered = for_loading, {}
  local _, problem = protect(chunk)
  return finish(registered, problem)
end
