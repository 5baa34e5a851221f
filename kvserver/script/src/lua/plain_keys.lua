-- Stops a run before a table gets a key that hashes by address. It repeats with object_keys.lua.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local rawset, stop, type = internal.base.rawset, internal.stop_at_object_key, type

local IS_OBJECT = { table = true, ["function"] = true, thread = true }

--- Replaces the guard of `t[key] = value` from sandbox.lua.
local function check_key(_, key)
  if IS_OBJECT[type(key)] then stop() end
end
internal.environment["#key"] = check_key

function internal.base.rawset(t, key, value)
  check_key(t, key)
  return rawset(t, key, value)
end
