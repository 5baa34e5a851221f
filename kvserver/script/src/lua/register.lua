-- Checks the arguments of redis.register_function.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local lower, pairs = internal.base.string.lower, internal.base.pairs

--- A `%s` in `problem` stands for the name of the function.
local function check(condition, problem)
  if not condition then
    error({ err = "ERR " .. string.format(problem, "redis.register_function") })
  end
end

local function is_text(value) return type(value) == "string" or type(value) == "number" end

--- Returns the entry for `register_function{function_name = ..., callback = ..., ...}`.
--- `function_info` in interpreter.rs reads its fields.
local function named(arguments)
  check(type(arguments) == "table", "calling %s with a single argument is only applicable to "
    .. "Lua table (representing named arguments).")
  local entry = { flags = 0 }
  for key, value in pairs(arguments) do
    check(is_text(key), "named argument key given to %s is not a string")
    local name = lower(key)
    if name == "function_name" or name == "description" then
      check(is_text(value), name .. " argument given to %s must be a string")
      entry[name] = tostring(value)
    elseif name == "callback" then
      check(type(value) == "function", "callback argument given to %s must be a function")
      entry.callback = value
    else
      check(name == "flags", "unknown argument given to %s")
      check(type(value)=="table","flags argument to %s must be a table representing function flags")
      for _, flag in ipairs(value) do entry.flags = internal.add_flag(entry.flags, flag) end
    end
  end
  check(entry.function_name, "%s must get a function name argument")
  check(entry.callback, "%s must get a callback argument")
  return entry
end

--- Returns the entry for `register_function(name, callback)`.
local function positional(name, callback)
  check(is_text(name), "first argument to %s must be a string")
  check(type(callback) == "function", "second argument to %s must be a function")
  return { function_name = tostring(name), callback = callback, flags = 0 }
end

-- Appends the function to `registered`, and enters it under its name in lower case.
function internal.add_function(registered, ...)
  check(registered, "%s can only be called on FUNCTION LOAD command")
  local count = select("#", ...)
  check(count == 1 or count == 2, "wrong number of arguments to %s")
  local entry = count == 1 and named(...) or positional(...)
  local key = lower(entry.function_name)
  internal.check_name(key)
  check(not registered[key], "Function already exists in the library")
  registered[key], registered[#registered + 1] = entry, entry
end

-- The same without checks, for a library that FUNCTION LOAD has accepted.
function internal.name_and_callback(first, callback)
  if callback then return tostring(first), callback end
  local name
  for key, value in pairs(first) do
    key = string.lower(key)
    if key == "function_name" then name = value elseif key == "callback" then callback = value end
  end
  return tostring(name), callback
end
