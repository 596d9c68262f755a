-- Asks a route's `forward-auth` service about a request, with the protocol of Traefik's middleware: a GET
-- with the request's headers and without its body. See forward_auth.py.
--
-- The answer comes from HAProxy's own frontend, which has already parsed and validated the service's response.

local SOCKET = os.getenv("AUTH_SOCKET")
local MAX_RESPONSE = tonumber(os.getenv("AUTH_MAX_RESPONSE"))

local function set_of(names)
  local set = {}
  for name in names:gmatch("%S+") do
    set[name] = true
  end
  return set
end

local HOP_BY_HOP = "connection keep-alive te trailer transfer-encoding upgrade content-length"
local NOT_RETURNED = set_of(HOP_BY_HOP)
-- Some services believe X-Original-URL before X-Forwarded-Uri, so a client could choose the URL that is judged.
local NOT_SENT = set_of(HOP_BY_HOP .. " host expect x-original-url x-original-uri x-original-method")
local NO_ANSWER = { [502] = true, [503] = true, [504] = true }

-- Returns HOST[:PORT] in the one spelling that the service's rules know, and the port.
local function visited_host(header, scheme)
  local host = header:match("^%[[%x:.]+%]") or header:match("^[^:]*"):gsub("%.+$", "")
  local port = header:match(":(%d+)$")
  return port and host .. ":" .. port or host, port or (scheme == "https" and "443" or "80")
end

local function build_request(txn, backend, authority, target, has_password)
  local lines = { "GET " .. target .. " HTTP/1.1", "host: " .. authority }
  local forwarded = {}
  for name, value in txn.sf:req_hdrs():gmatch("([^:]+): ([^\r\n]*)\r\n") do
    local spelling = name:find("[^%w-]") and name:gsub("%W", "-") or name
    if spelling:find("^x%-forwarded%-") then
      forwarded[name] = value -- the frontend has replaced those with exactly this prefix
    elseif has_password and name == "authorization" and value:lower():find("^basic ") then
      -- It is the password of `basic-auth`, which the service would reject as one of its own.
    elseif not NOT_SENT[spelling] and (name == spelling or spelling ~= "x-real-ip") then
      lines[#lines + 1] = name .. ": " .. value
    end
  end
  local scheme, uri = forwarded["x-forwarded-proto"], txn.sf:pathq()
  local host, port = visited_host(forwarded["x-forwarded-host"]:lower(), scheme)
  assert(uri:find("^/%C*$"))
  lines[#lines + 1] = "x-forwarded-backend: " .. backend
  lines[#lines + 1] = "x-forwarded-for: " .. forwarded["x-forwarded-for"]
  lines[#lines + 1] = "x-forwarded-method: " .. txn.sf:method()
  lines[#lines + 1] = "x-forwarded-proto: " .. scheme
  lines[#lines + 1] = "x-forwarded-host: " .. host
  lines[#lines + 1] = "x-forwarded-port: " .. port
  lines[#lines + 1] = "x-forwarded-uri: " .. uri
  return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

-- Returns the final status, each header's values by name, and the size of the headers.
local function read_head(socket)
  local status = tonumber(assert(socket:receive("*l")):match("^HTTP/1%.%d (%d%d%d)"))
  local headers, size = {}, 0
  while true do
    local line = assert(socket:receive("*l"))
    if line == "" then
      break
    end
    local name, value = line:match("^([^:]+): ?(.*)")
    name, size = name:lower(), size + #line + 8
    headers[name] = headers[name] or {}
    table.insert(headers[name], value)
  end
  if status < 200 and status ~= 101 then
    return read_head(socket)
  end
  return status, headers, size
end

-- Returns the body, or nil if it has more than `room` bytes.
local function read_body(socket, status, headers, room)
  if status == 204 or status == 304 then
    return ""
  end
  if not headers["transfer-encoding"] then
    local length = tonumber((headers["content-length"] or {})[1] or room + 1) -- otherwise up to the close
    if length > room and headers["content-length"] then
      return nil
    end
    local body = length > 0 and socket:receive(length) or ""
    return #body <= room and body or nil
  end
  local chunks = {}
  while true do
    local length = tonumber(assert(socket:receive("*l")):match("^%x+"), 16)
    room = room - length
    if length == 0 or room < 0 then
      return room >= 0 and table.concat(chunks) or nil
    end
    chunks[#chunks + 1] = assert(socket:receive(length))
    socket:receive("*l")
  end
end

-- Raises an error unless the service has answered. The body of a 2xx is read too, which keeps the connection
-- to the service usable.
local function ask(socket, txn, backend, seconds, authority, target, password)
  local request = build_request(txn, backend, authority, target, password == "password")
  socket:settimeout(tonumber(seconds))
  assert(socket:connect(SOCKET))
  assert(socket:send(request) == #request)
  local status, headers, size = read_head(socket)
  assert(status >= 200 and not NO_ANSWER[status])
  return status, headers, read_body(socket, status, headers, math.max(0, MAX_RESPONSE - size))
end

local function refuse(txn, status, headers, body)
  local reply = txn:reply({ status = status })
  reply.body = body or "" -- `txn:reply` would cut it at a NUL
  for name, values in pairs(headers) do
    if not NOT_RETURNED[name] and (body or name ~= "content-encoding") then
      for _, value in ipairs(values) do
        reply:add_header(name, value)
      end
    end
  end
  txn:set_var("txn.reason", "auth-refused")
  txn:done(reply)
end

-- `names` are the headers to pass on. The other arguments are those of `ask`.
local function forward_auth(txn, names, ...)
  local socket = core.tcp()
  txn:set_var("txn.reason", "left") -- stays if HAProxy drops the action
  local has_answered, status, headers, body = pcall(ask, socket, txn, ...)
  txn:set_var("txn.reason", "auth-failed")
  socket:close() -- if the frontend closed first, HAProxy would run a full garbage collection
  if not has_answered then
    return
  end
  if status >= 300 then
    return refuse(txn, status, headers, body)
  end
  local number = 0
  for name in names:gmatch("[^,]+") do
    number = number + 1
    if headers[name] then
      txn:set_var("txn.identity" .. number, table.concat(headers[name], name == "cookie" and "; " or ", "))
    end
  end
  if headers["set-cookie"] then
    txn:set_var("txn.auth_cookies", table.concat(headers["set-cookie"], "\n"))
  end
  txn:set_var("txn.authorized", 1)
end

core.register_action("forward_auth", { "http-req" }, forward_auth, 6)

-- Gives the visitor the cookies of a 2xx, with which a service renews a session.
core.register_action("add_auth_cookies", { "http-res" }, function(txn)
  for cookie in txn:get_var("txn.auth_cookies"):gmatch("[^\n]+") do
    txn.http:res_add_header("set-cookie", cookie)
  end
end)
