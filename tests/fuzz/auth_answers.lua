-- Gives the product's forward_auth.lua the bytes of one answer, and prints what it does. HAProxy runs this
-- while it checks a configuration. Each line is a word, followed by fields in hexadecimal.

local function emit(word, ...)
  io.stdout:write(word)
  for _, field in ipairs({ ... }) do
    io.stdout:write(" ", (tostring(field):gsub(".", function(byte) return ("%02x"):format(byte:byte()) end)))
  end
  io.stdout:write("\n")
end

local rest = os.getenv("ANSWER"):gsub("..", function(digits) return string.char(tonumber(digits, 16)) end)
local socket = { settimeout = function() end, close = function() emit("closed") end }
function socket.connect() return 1 end
function socket.send(_, request) return #request end

-- Like HAProxy's, it returns what is left when the connection closes, and then nil.
function socket.receive(_, wanted)
  if rest == "" then
    return nil, "connection closed."
  end
  local length = wanted == "*l" and (rest:find("\n", 1, true) or #rest) or wanted
  assert(math.tointeger(length) > 0)
  local taken = rest:sub(1, length)
  rest = rest:sub(#taken + 1)
  return wanted == "*l" and (taken:gsub("\r?\n$", "")) or taken
end

local HEADERS = "x-forwarded-for: 192.0.2.1\r\nx-forwarded-proto: https\r\nx-forwarded-host: a.test\r\n\r\n"
local txn = { sf = {} }
function txn.sf.req_hdrs() return HEADERS end
function txn.sf.pathq() return "/" end
function txn.sf.method() return "GET" end
function txn.set_var(_, name, value) emit(name, value) end
function txn.done(_, reply) emit("refused", reply.status, reply.body) end
function txn.reply(_, reply)
  function reply.add_header(_, name, value) emit("header", name, value) end
  return reply
end

local actions = {}
local stand_in = { tcp = function() return socket end }
function stand_in.register_action(name, _, action) actions[name] = action end
assert(loadfile(os.getenv("SCRIPT"), "t", setmetatable({ core = stand_in }, { __index = _G })))()
actions.forward_auth(txn, "remote-user", "backend", "30", "auth", "/", "-")
io.stdout:flush()
