-- Builds the read-only environment of scripts. Returns it, and the function that runs a script.
-- `host` has the functions that are written in Rust.
local host = ...
local error, pcall, rawset, select, type, unpack, xpcall = error, pcall, rawset, select, type, unpack, xpcall
local concat, format, insert, remove, sort = table.concat, string.format, table.insert, table.remove, table.sort
local caught, charge = host.caught, host.charge

local protected = {}

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

local function protect(contents)
  local proxy = setmetatable({}, { __index = contents, __newindex = refuse, __metatable = false })
  protected[proxy] = true
  return proxy
end

local function check_writable(target)
  if protected[target] then
    error("Attempt to modify a readonly table", 3)
  end
end

-- Loops in C do not reach the instruction hook, and a sparse table can have any length.
local function charge_shift(list, position)
  charge(math.abs(#list - position) / 4)
end

local function less(left, right)
  return left < right
end

local tables = { getn = table.getn, maxn = table.maxn }

-- Printing a number can take microseconds, so long lists of them are charged in advance.
local LONG_LIST = 256

function tables.concat(list, separator, first, last)
  local count = math.abs((last or #list) - (first or 1))
  if not (count < LONG_LIST) then
    charge(count * 96)
  end
  return concat(list, separator, first, last)
end

function string.format(...)
  if select("#", ...) > LONG_LIST then
    charge(select("#", ...) * 500)
  end
  return format(...)
end

function tables.insert(list, ...)
  check_writable(list)
  if select("#", ...) == 2 then
    charge_shift(list, (...))
  end
  insert(list, ...)
end

function tables.remove(list, position)
  if position then
    charge_shift(list, position)
  end
  return remove(list, position)
end

function tables.sort(list, order)
  -- A Lua function reaches the hook, also if the order is a C function.
  sort(list, order and function(left, right) return order(left, right) end or less)
end

for name, bounded in pairs(host.string) do
  string[name] = bounded
end
string.dump = nil
getmetatable("").__metatable = false

function string.gmatch(text, pattern)
  local position = 0
  local function advance(next_position, ...)
    position = next_position or position
    return ...
  end
  return function()
    return advance(host.match_next(text, pattern, position))
  end
end
string.gfind = string.gmatch

math.random, math.randomseed = host.random, host.randomseed

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.2.0", REDIS_VERSION_NUM = 0x070200,
  call = host.call, pcall = host.pcall, sha1hex = host.sha1hex,
  log = function() end,
  replicate_commands = function() return true end,
}

local WRONG_ARGUMENTS = "ERR wrong number or type of arguments"

function redis.status_reply(text)
  return type(text) == "string" and { ok = text } or { err = WRONG_ARGUMENTS }
end

function redis.error_reply(text)
  if type(text) ~= "string" then
    return { err = WRONG_ARGUMENTS }
  end
  text = text:sub(1, 1) == "-" and text:sub(2) or text
  return { err = text:find(" ", 1, true) and text or "ERR " .. text }
end

function redis.setresp(version)
  if version ~= 2 then
    error("scripts get their replies in RESP 2 only; remove redis.setresp", 2)
  end
end

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
  pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type,
  bit = protect(host.bit), cjson = protect(host.cjson), math = protect(math), redis = protect(redis),
  cmsgpack = protect(host.cmsgpack), struct = protect(host.struct), string = protect(string), table = protect(tables),
}

function globals.rawset(target, key, value)
  check_writable(target)
  return rawset(target, key, value)
end

-- The C function's arithmetic overflows on wider ranges.
function globals.unpack(list, first, last)
  first, last = first or 1, last or #list
  if not (math.abs(first) < 2 ^ 29 and math.abs(last) < 2 ^ 29) then
    error("too many results to unpack", 2)
  end
  return unpack(list, first, last)
end

-- `caught` raises the error again if a bound was exceeded.
local function settle(handler, succeeded, ...)
  if succeeded then
    return true, ...
  end
  return false, (handler(caught((...))))
end

local function message_of(raised)
  return type(raised) == "table" and rawget(raised, "err") or raised
end

function globals.pcall(...)
  return settle(message_of, pcall(...))
end

-- The handler runs after unwinding: within the hook's own error, it would run without the hook.
function globals.xpcall(action, handler)
  return settle(handler, pcall(action))
end

setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
local environment = protect(globals)
globals._G = environment

return environment, function(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local succeeded, result = xpcall(script, host.locate)
  if succeeded then
    return true, result
  end
  return false, caught(result)
end
