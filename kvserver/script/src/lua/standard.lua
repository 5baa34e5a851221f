-- Lua's standard library, with a charge for the work that C does and with integers in range.
--- Names and line numbers are part of the dialect (dialect.rs). New comment lines start with `---`.

local internal = ...
local base, charge, charge_string = internal.base, internal.charge, internal.charge_string
local contents, expect, int, scan = internal.contents, internal.expect, internal.int, internal.scan
local rawget, select, tonumber, type, unpack = rawget, select, tonumber, type, unpack
local byte, char, format, sub = string.byte, string.char, string.format, string.sub
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort

-- The instructions around a call pay for this many elements.
local FREE = 32

--- Charges a step for each element from `first` to `last`. The original reports a wrong type.
local function charge_range(first, last)
  if type(first) == "number" and type(last) == "number" and last - first > FREE then
    charge(last - first)
  end
end

--- Returns a string argument as `luaL_checkstring` does.
local function text(value, position, name)
  if type(value) == "number" then return tostring(value) end
  expect("string", value, position, name)
  return value
end

-- Base ------------------------------------------------------------------------------------------

--- The size of the heap differs between replicas, and only the meter may start a collection.
function base.gcinfo() return 0 end
function base.collectgarbage(option) return option == "step" or 0 end
function base.select(index, ...) return select(int(index), ...) end
function base.tonumber(value, radix) return tonumber(charge_string(value), radix and int(radix)) end

local function next_element(t, index)
  index = index + 1
  local value = rawget(t, index)
  if value ~= nil then return index, value end
end

function base.ipairs(t)
  expect("table", t, 1, "ipairs")
  return next_element, t, 0
end

function base.unpack(t, first, last)
  expect("table", t, 1, "unpack")
  first, last = first and int(first) or 1, last and int(last) or #t
  -- Lua 5.1.5 overflows when it computes this difference.
  if type(first) == "number" and type(last) == "number" and last - first >= 8000 then
    error("too many results to unpack")
  end
  charge_range(first, last)
  -- Arguments count against the limit on results.
  if first == 1 and last == #t then return unpack(t) end
  return unpack(t, first, last)
end

base.loadstring = internal.loadstring

-- Reads all pieces first: the parser of Lua 5.1.5 does not survive a collection inside a reader.
function base.load(reader, name)
  expect("function", reader, 1, "load")
  local pieces = {}
  while true do
    local succeeded, piece = base.pcall(reader)
    if not succeeded then return nil, piece end
    if piece==nil or piece=="" then return base.loadstring(concat(pieces), name or "=(load)") end
    if type(piece) ~= "string" then return nil, "reader function must return a string" end
    pieces[#pieces + 1] = charge_string(piece)
  end
end

-- Tables ----------------------------------------------------------------------------------------

local tables = { getn = table.getn, setn = table.setn }
base.table = internal.freeze(tables)

function tables.concat(t, separator, first, last)
  expect("table", t, 1, "concat")
  first, last = int(first) or 1, int(last) or #t
  if type(first) == "number" and type(last) == "number" then
    -- The charge comes first, because an invalid element discards all work before it.
    local bytes, gap = 0, type(separator) == "string" and #separator or 0
    for index = math.modf(first), math.modf(last) do
      local element = rawget(t, index)
      if element == nil then break end
      --- A number counts as 256 bytes, because printing it is slow.
      bytes = bytes + gap + (type(element) == "string" and #element or 256)
    end
    charge_range(0, bytes / 2)
  end
  return concat(t, separator, first, last)
end

function tables.insert(t, ...)
  if contents[t] then internal.refuse_write() end
  if select("#", ...) ~= 2 or type(t) ~= "table" then return insert(t, ...) end
  local position, value = ...
  position = int(position)
  charge_range(position, #t)
  insert(t, position, value)
end

function tables.remove(t, position)
  position = int(position)
  if type(t) == "table" and type(position) == "number" and position >= 1 then
    charge_range(position, #t)
  end
  return remove(t, position)
end

local function ascending(a, b) return charge_string(a) < b end

-- The comparison is always a Lua function, so that the hook counts it.
function tables.sort(t, is_less)
  if is_less == nil then return sort(t, ascending) end
  expect("function", is_less, 2, "sort")
  sort(t, function(a, b) return is_less(a, b) end)
end

function tables.maxn(t)
  local max = 0
  for key in base.pairs(t) do
    if type(key) == "number" and key > max then max = key end
  end
  return max
end

function tables.foreach(t, visit)
  for key, value in base.pairs(t) do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function tables.foreachi(t, visit)
  expect("table", t, 1, "foreachi")
  for index = 1, #t do
    local result = visit(index, rawget(t, index))
    if result ~= nil then return result end
  end
end

-- Strings ---------------------------------------------------------------------------------------

local strings = {find = internal.find, len = string.len, match = internal.match, rep = internal.rep}
base.string = internal.freeze(strings)

local metatable = getmetatable("")
metatable.__index, metatable.__metatable = strings, internal.freeze({ __index = base.string })

function strings.lower(s) return charge_string(string.lower(charge_string(s))) end
function strings.upper(s) return charge_string(string.upper(charge_string(s))) end
function strings.reverse(s) return charge_string(string.reverse(charge_string(s))) end
function strings.sub(s, first, last) return charge_string(sub(s, int(first), int(last))) end

-- Nothing can load bytecode, so the result is only its signature.
function strings.dump(body)
  expect("function", body, 1, "dump")
  return "\27Lua"
end

--- Returns its arguments, after a charge for their number.
local function charge_values(...)
  charge_range(0, select("#", ...))
  return ...
end

function strings.byte(s, first, last)
  if last == nil then return byte(s, int(first)) end
  return charge_values(byte(s, int(first), int(last)))
end

function strings.char(...)
  local count, codes = select("#", ...), { ... }
  for index = 1, count do codes[index] = int(codes[index]) end
  return char(unpack(codes, 1, count))
end

--- The conversions that take an integer. For all others the entry is nil.
local IS_SIGNED = { c = true, d = true, i = true, o = false, u = false, x = false, X = false }

-- C leaves the conversion of numbers out of range undefined. This gives the results of x86.
function strings.format(template, ...)
  local count, values, index = select("#", ...), { ... }, 0
  template = text(template, 1, "format")
  charge(2 * #template + 50 * count)
  --- Visits each conversion, and replaces its value if that is out of range. The callback returns
  --- nothing, which keeps the conversion, unless the value has become a string.
  template = string.gsub(template, "%%([-+ #%d.]*)(.?)", function(options, letter)
    if letter == "%" then return end
    index = index + 1
    local value, is_signed = charge_string(values[index]), IS_SIGNED[letter]
    local number = is_signed ~= nil and tonumber(value)
    if not number then return end
    if is_signed then
      if not (math.abs(number) < (letter == "c" and 2 ^ 31 or 2 ^ 63)) then
        values[index] = letter == "c" and 0 or -2 ^ 63
      end
    elseif not (number > -1 and number < 2 ^ 64) then
      values[index] = internal.format_unsigned(number, letter)
      return "%" .. string.match(options, "^[^.]*") .. "s"
    end
  end)
  return charge_string(format(template, unpack(values, 1, count)))
end

function strings.gmatch(s, pattern)
  s, pattern = text(s, 1, "gmatch"), text(pattern, 2, "gmatch")
  local from = 0
  --- Takes the results of `scan`. After an empty match, the next search starts a byte later.
  local function advance(first, last, ...)
    if first then from = last < first and first or last end
    return ...
  end
  return function() return advance(scan(s, pattern, from)) end
end
strings.gfind = strings.gmatch

--- Rust never calls Lua code, so the forms with a function or a table are here.
function strings.gsub(s, pattern, replacement, count_max)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then
    return internal.gsub(s, pattern, replacement, count_max)
  end
  s, pattern, count_max = text(s, 1, "gsub"), text(pattern, 2, "gsub"), int(count_max) or math.huge
  expect("number", count_max, 4, "gsub")
  if sub(pattern, 1, 1) == "^" then count_max = math.min(count_max, 1) end
  --- `pieces` covers `s` up to the position `copied`. The next search starts at the offset `from`.
  local pieces, count, copied, from = {}, 0, 0, 0
  --- Takes the results of `scan`, and returns whether it has found a match.
  local function replace(first, last, ...)
    if not first then return false end
    local value
    if kind == "table" then value = replacement[...] else value = replacement(...) end
    if type(value) == "string" or type(value) == "number" then
      pieces[#pieces + 1] = sub(s, copied + 1, first - 1)
      pieces[#pieces + 1], copied = value, last
    elseif value then
      error("invalid replacement value (a " .. type(value) .. ")")
    end
    count, from = count + 1, last < first and first or last
    return true
  end
  while count + 1 <= count_max and replace(scan(s, pattern, from, true)) do end
  pieces[#pieces + 1] = sub(s, copied + 1)
  return tables.concat(pieces), count
end
