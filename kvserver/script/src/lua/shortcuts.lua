-- Quick paths for the usual arguments of library functions and guards, from feature level 6 on.
--
-- Each falls back on the general function, which defines the result and the errors. A call costs as
-- much as several instructions, so these functions avoid calls, also those of `type`.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, contents, environment = internal.base, internal.contents, internal.environment
local charge, pass_on_stop, STEP_BYTES = internal.charge, internal.pass_on_stop, internal.STEP_BYTES
local getmetatable, pcall, select, type, unpack = getmetatable, pcall, select, type, unpack
local strings, tables = contents[base.string], contents[base.table]

--- Reading a string up to this length costs no steps.
local SHORT_BYTES = internal.SHORT_BYTES

--- Has the integers that are frequent as positions. Looking a value up tests its type and range.
local IS_SMALL = {}
for integer = 1, 256 do IS_SMALL[integer] = true end
for integer = -8, 0 do IS_SMALL[integer] = true end

-- Guards ----------------------------------------------------------------------------------------

environment["#type"], environment["#power"] = type, internal.power

-- Base ------------------------------------------------------------------------------------------

do
  local general, tonumber = base.tonumber, tonumber
  function base.tonumber(value, radix)
    if radix ~= nil or type(value) == "string" and #value > SHORT_BYTES then
      return general(value, radix)
    end
    return tonumber(value)
  end
end

do
  local general = base.select
  function base.select(index, ...)
    if index == "#" or IS_SMALL[index] then return select(index, ...) end
    return general(index, ...)
  end
end

do
  local general = base.unpack
  function base.unpack(t, first, last)
    if first or last or type(t) ~= "table" or #t > 32 then return general(t, first, last) end
    return unpack(t)
  end
end

do
  --- Lua's own iterator converts its index as C does, which differs between processors.
  local function next_element(t, index)
    index = index + 1
    local value = t[index]
    if value ~= nil then return index, value end
  end

  local general = base.ipairs
  function base.ipairs(t)
    if type(t) ~= "table" or getmetatable(t) ~= nil then return general(t) end
    return next_element, t, 0
  end
end

--- Without surrogates, the order of `next` is the same everywhere.
if not internal.surrogate then
  local general, next = base.pairs, next
  function base.pairs(t)
    if type(t) ~= "table" or contents[t] then return general(t) end
    return next, t, nil
  end

  function base.next(t, key) return next(contents[t] or t, key) end
end

do
  --- The call that `start` makes. No other code runs before it has read them.
  local body, count, first, second, third

  local function start()
    if count == 1 then return body(first) end
    if count == 2 then return body(first, second) end
    return body(first, second, third)
  end

  local general, caught, to_text, xpcall = base.pcall, internal.caught, internal.to_text, xpcall
  function base.pcall(called, ...)
    count = select("#", ...)
    if count == 0 then return caught(xpcall(called, to_text)) end
    if count > 3 then return general(called, ...) end
    body, first, second, third = called, ...
    return caught(xpcall(start, to_text))
  end
end

-- Tables ----------------------------------------------------------------------------------------

do
  local general, concat = tables.concat, table.concat
  function tables.concat(t, separator, first, last)
    --- A longer table must be charged before the work.
    if not first and not last and type(t) == "table" and #t <= 4096 then
      local succeeded, text = pcall(concat, t, separator)
      if succeeded then
        --- An element may be a number, and printing it is slow.
        local steps = 32 * #t + #text / STEP_BYTES
        if steps > 64 then charge(steps) end
        return text
      end
      pass_on_stop(text)
    end
    return general(t, separator, first, last)
  end
end

do
  local general, insert = tables.insert, table.insert
  function tables.insert(t, ...)
    if environment["#kept"][t] then environment["#write"]() end
    if contents[t] or select("#", ...) ~= 1 then return general(t, ...) end
    insert(t, ...)
  end
end

do
  local general, remove = tables.remove, table.remove
  function tables.remove(t, position)
    if environment["#kept"][t] then environment["#write"]() end
    if position ~= nil then return general(t, position) end
    return remove(t)
  end
end

do
  --- Lua compares a number or a string only with its like, so the first element gives the type.
  local ASCENDING = {}

  function ASCENDING.number(a, b) return a < b end

  function ASCENDING.string(a, b)
    local is_less = a < b
    if #a > SHORT_BYTES then charge(#a / STEP_BYTES) end
    return is_less
  end

  local general, is_in_lua, sort = tables.sort, internal.is_in_lua, table.sort
  function tables.sort(t, is_less)
    if environment["#kept"][t] then environment["#write"]() end
    if is_less == nil and type(t) == "table" then is_less = ASCENDING[type(rawget(t, 1))] end
    if not is_in_lua(is_less) then return general(t, is_less) end
    sort(t, is_less)
  end
end

-- Strings ---------------------------------------------------------------------------------------

do
  local int, sub = internal.int, string.sub
  function strings.sub(s, first, last)
    if not IS_SMALL[first] then first = int(first) end
    if last and not IS_SMALL[last] then last = int(last) end
    local part = sub(s, first, last)
    if #part > SHORT_BYTES then charge(#part / STEP_BYTES) end
    return part
  end

  local general, byte = strings.byte, string.byte
  function strings.byte(s, first, last)
    if last ~= nil then return general(s, first, last) end
    if first and not IS_SMALL[first] then first = int(first) end
    return byte(s, first)
  end
end

do
  local general, char = strings.char, string.char
  function strings.char(...)
    local code, second = ...
    if second == nil and IS_SMALL[code] then return char(...) end
    return general(...)
  end
end

do
  local lower, reverse, upper = string.lower, string.reverse, string.upper

  --- For the argument and the result.
  local function charge_copy(copy) charge(2 * #copy / STEP_BYTES) end

  function strings.lower(s)
    s = lower(s)
    if #s > SHORT_BYTES then charge_copy(s) end
    return s
  end

  function strings.upper(s)
    s = upper(s)
    if #s > SHORT_BYTES then charge_copy(s) end
    return s
  end

  function strings.reverse(s)
    s = reverse(s)
    if #s > SHORT_BYTES then charge_copy(s) end
    return s
  end
end

do
  local general, rep = strings.rep, string.rep
  function strings.rep(...)
    local s, count = ...
    if IS_SMALL[count] and type(s) == "string" and s ~= "" and #s * count <= SHORT_BYTES then
      return rep(s, count)
    end
    return general(...)
  end
end

do
  local general, find = strings.find, string.find
  function strings.find(...)
    local s, part, start, is_plain = ...
    if is_plain and IS_SMALL[start] and type(s) == "string" and type(part) == "string"
      and #s <= SHORT_BYTES then
      return find(s, part, start, true)
    end
    return general(...)
  end
end

do
  local general, format = strings.format, internal.format
  function strings.format(...) return format(...) or general(...) end
end

do
  local general, all_matches = strings.gmatch, internal.all_matches
  function strings.gmatch(s, pattern)
    --- The iterator has a position, which a later call must not find.
    if environment["#keep"] then environment["#write"]() end
    local captures, width = all_matches(s, pattern)
    if not captures then return general(s, pattern) end
    local last, count = 0, #captures
    return function()
      if last == count then return end
      last = last + width
      if width == 1 then return captures[last] end
      return unpack(captures, last - width + 1, last)
    end
  end
  strings.gfind = strings.gmatch
end

do
  local general, gsub, with_template = strings.gsub, string.gsub, internal.gsub
  local search_all = internal.search_all
  function strings.gsub(s, pattern, replacement, count_max)
    local kind = type(replacement)
    if kind ~= "function" and kind ~= "table" then
      return with_template(s, pattern, replacement, count_max)
    end
    if count_max ~= nil or not search_all(s, pattern) then
      return general(s, pattern, replacement, count_max)
    end
    --- Lua's matcher repeats the search that has just been charged. A replacement is charged at
    --- once, because a later error would discard the result.
    return gsub(s, pattern, function(...)
      local value
      if kind == "table" then value = replacement[...] else value = replacement(...) end
      if type(value) == "string" and #value > SHORT_BYTES then charge(#value / STEP_BYTES) end
      return value
    end)
  end
end
