-- Replaces the entry points of run.lua from feature level 6 on. A library's top level then runs
-- apart from its functions, and they share its result until one of them changes it.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, environment, protect = internal.base, internal.environment, internal.protect
local scope, for_scripts, for_functions, for_loading, loading_redis = unpack(internal.scopes)
local lower, reset_sandbox, select = string.lower, internal.reset_sandbox, select
local restart_hook = internal.restart_hook

-- Set only during a run.
--- `host` is `call_host` of host_call.rs. `library` has the entries of register.lua.
local host, library

-- Commands --------------------------------------------------------------------------------------

--- More arguments go into a table: with those on its stack, a function in Rust has no room left.
--- So does an empty call, which `host` could not tell from one with the name nil.
local DIRECT_MAX = 64

function redis.call(...)
  local count, reply, is_error = select("#", ...)
  if count > DIRECT_MAX or count == 0 then
    reply, is_error = host({ ... }, count)
  else
    reply, is_error = host(nil, nil, false, ...)
  end
  if is_error then error(reply) end
  return reply
end

function redis.pcall(...)
  local count = select("#", ...)
  if count > DIRECT_MAX or count == 0 then return (host({ ... }, count)) end
  return (host(nil, nil, false, ...))
end

function redis.acl_check_cmd(...)
  local reply, is_error = host({ ... }, select("#", ...), true)
  if is_error then error(reply) end
  return reply
end

-- What a top level has made ---------------------------------------------------------------------

--- `#kept` has the library's tables, and the names of the variables that its closures share. The
--- guards of guard/writes.rs fill it through `#keep`, which is false outside the top level.
local NOTHING = {}
rawset(environment, "#kept", NOTHING)
rawset(environment, "#keep", false)

local function keep(table_or_name) environment["#kept"][table_or_name] = true end

--- Precedes each write to something that is kept. A nil counts even at the top level: it leaves a
--- key that a collection between two calls removes, which changes the order of later keys.
local function write(value)
  if value == nil or not environment["#keep"] then library["#changed"] = true end
end
rawset(environment, "#write", write)

local function reporting_rawset(t, key, value)
  local kept = environment["#kept"]
  if kept[t] or key == "__newindex" and kept[value] then write() end
  return base.rawset(t, key, value)
end

local function reporting_setmetatable(...)
  if environment["#kept"][...] then write() end
  return base.setmetatable(...)
end

for_functions.rawset, for_functions.setmetatable = reporting_rawset, reporting_setmetatable

function loading_redis.register_function(...)
  return internal.add_function(environment["#keep"] and library, ...)
end

-- Entry points ----------------------------------------------------------------------------------

--- Forgets everything about the run, and passes on its results. A stop can end these files at any
--- instruction, and Rust then calls this. So it must reset each variable that a run reads before it
--- writes it. Call it only as a tail call: the instructions after it would count for the next run.
local function finish(result, problem, place)
  if library then environment["#kept"], environment["#keep"] = NOTHING, false end
  host, library = nil, nil
  for_scripts.KEYS, for_scripts.ARGV = false, false
  reset_sandbox()
  restart_hook()
  return result, problem, place
end
internal.finish = finish

-- Runs the chunk of a script, or the function `name` of what `register` has returned.
--- Returns what `protect` returns.
function internal.run(code, call_host, keys, arguments, name)
  host = call_host
  if not name then
    scope.__index, for_scripts.KEYS, for_scripts.ARGV = for_scripts, keys, arguments
    return finish(protect(code))
  end
  library = code
  scope.__index, environment["#kept"] = for_functions, code["#kept"]
  return finish(protect(function() return library[lower(name)].callback(keys, arguments) end))
end

-- Returns a library, and the text of an error if there was one.
function internal.register(chunk)
  scope.__index, library = for_loading, { ["#kept"] = {} }
  environment["#kept"], environment["#keep"] = library["#kept"], keep
  local _, problem = protect(chunk)
  return finish(library, problem)
end
