-- Stops a run before a table gets a key that hashes by address. It repeats with object_keys.lua.

local internal = ...
local rawset, stop, type = internal.base.rawset, internal.stop_at_object_key, type

local IS_OBJECT = { table = true, ["function"] = true, thread = true }

local function check_key(_, key)
  if IS_OBJECT[type(key)] then stop() end
end
internal.environment["#key"] = check_key

function internal.base.rawset(t, key, value)
  check_key(t, key)
  return rawset(t, key, value)
end
