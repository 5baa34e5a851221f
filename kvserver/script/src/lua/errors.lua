-- Everything that raises or catches errors. Nothing here can catch the stop of a run.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, charge, charge_string = internal.base, internal.charge, internal.charge_string
local explain, pass_on_stop = internal.explain, internal.pass_on_stop
local create, resume = coroutine.create, coroutine.resume
local select, type, unpack, xpcall = select, type, unpack, xpcall

--- Passes on the results of a protected call, unless the error was a stop.
local function caught(succeeded, ...)
  if not succeeded then pass_on_stop((...)) end
  return succeeded, ...
end

-- Redis's pcall returns the text of an error table.
local function to_text(problem)
  problem = explain(problem)
  local text = type(problem) == "table" and rawget(problem, "err")
  return (type(text) == "string" or type(text) == "number") and text or problem
end

internal.caught, internal.to_text = caught, to_text -- safeguards
--- `xpcall` of Lua 5.1 passes no arguments, so a closure does.
function base.pcall(body, ...)
  local count = select("#", ...)
  if count == 0 then return caught(xpcall(body, to_text)) end
  local arguments = { ... }
  return caught(xpcall(function() return body(unpack(arguments, 1, count)) end, to_text))
end

function base.xpcall(body, handler)
  return caught(xpcall(body, function(raised)
    local problem, _, is_stopped = explain(raised)
    -- After an error from the hook Lua counts no steps in the handler, so the user's must not run.
    if not is_stopped then return handler(problem) end
  end))
end

function base.error(problem, level)
  level = internal.int(level) or 1
  --- One level more skips this function.
  if type(level) == "number" and level >= 1 then level = math.min(level, 1e6) + 1 end
  error(charge_string(problem), level)
end

function base.assert(...)
  local condition, text = ...
  if condition then return ... end
  charge_string(text)
  assert(...)
end

-- The run itself is the coroutine `root`, which scripts must not see.
--- `place` is the line of the user's code that raised the error of the run, if any.
local place, root

--- The handler of the whole run. Only a handler still sees the stack of an error.
local function locate(problem)
  problem, place = explain(problem)
  return problem
end

-- Returns the result of `body`, or else nil, the text of the error reply and its place.
function internal.protect(body)
  place, root = nil, coroutine.running()
  local succeeded, result = xpcall(body, locate)
  if succeeded then return result end
  pass_on_stop(result)
  if type(result) ~= "table" then return nil, "ERR " .. base.tostring(result), place end
  local text = rawget(result, "err")
  if type(text) ~= "string" and type(text) ~= "number" then text = "ERR unknown error" end
  return nil, text, place
end

-- Coroutines ------------------------------------------------------------------------------------

local library = { status = coroutine.status, yield = coroutine.yield }
base.coroutine = internal.freeze(library)

function library.running()
  local running = coroutine.running()
  return running ~= root and running or nil
end

function library.create(body)
  -- Each coroutine has its own counter, and may end before it reaches the hook.
  charge(internal.HOOK_STEPS)
  return create(body)
end

--- Passes on the results of `resume`, with an error in the form that scripts expect.
local function resumed(succeeded, ...)
  if succeeded then return true, ... end
  return caught(false, (explain((...))))
end

function library.resume(...) return resumed(resume(...)) end

--- Turns the results of `resume` into those of a function from `coroutine.wrap`.
local function unwrap(succeeded, ...)
  if succeeded then return ... end
  error((...))
end

function library.wrap(body)
  local thread = library.create(body)
  return function(...) return unwrap(resumed(resume(thread, ...))) end
end
