-- What HAProxy's configuration cannot express. No action runs for a request that is served as usual.

local POLL_MS, CLOCK_TOLERANCE_MS = 100, 20
local LONG_CLAIM_MS = 1000
local MAX_HELD = tonumber(os.getenv("MAX_HELD"))
local MAX_HELD_PER_ROUTE = tonumber(os.getenv("MAX_HELD_PER_ROUTE"))
local QUEUE_MS = tonumber(os.getenv("QUEUE_TIMEOUT")) * 1000
local RETRY_AFTER, RESUME_SLOTS = os.getenv("RETRY_AFTER"), os.getenv("RESUME_SLOTS")
local MAX_UPLOADS = tonumber(os.getenv("MAX_UPLOADS"))
local HOLDS = Map.new(os.getenv("HOLDS_FILE"), Map._str)
local STICKY = Map.new(os.getenv("STICKY_FILE"), Map._str)
local LENT = Map.new(os.getenv("LENT_FILE"), Map._str)
local LEASE_MS = tonumber(os.getenv("LENT_LEASE")) * 1000
local MAX_SOCKET_LIST = 4000000 -- bytes, or about 25,000 sockets
local WATCH_MS, WATCH_BYTES_PER_MS = 250, 1000
local ENOENT = 2
local PAGE = "<!doctype html><title>%s</title><h1>%s</h1><p>%s</p>"

-- The routes' own error pages, by backend.
local pages = {}
for line in io.lines(os.getenv("PAGES_FILE")) do
  local backend, path = line:match("(%S+) (%S+)")
  local file = assert(io.open(path, "rb"))
  pages[backend] = file:read("a")
  file:close()
end

-- The clock of `txn.start`. That of `core.now` falls behind it whenever the process is stalled.
local function now_ms(txn)
  return txn.f:date(0, "ms")
end

-- Answers the request. `reason` goes to the access log.
local function fail(txn, status, reason, title, text)
  local reply = txn:reply({ status = status })
  reply.body = pages[txn.f:be_name()] or PAGE:format(title, title, text) -- `txn:reply` would cut it at a NUL
  reply:add_header("content-type", "text/html")
  reply:add_header("cache-control", "no-store")
  reply:add_header("connection", "close")
  if status == 503 then
    reply:add_header("retry-after", RETRY_AFTER)
  end
  txn:set_var("txn.reason", reason)
  txn:done(reply)
end

local function unavailable(txn, reason)
  fail(txn, 503, reason, "Service unavailable", "Please try again in a moment.")
end

-- Counts the held requests, by backend and under ALL. HAProxy drops an action without notice when its client
-- leaves, so a plain counter could not be decremented. Instead, each held request is counted again every
-- second. A new request is also added to the previous second's count, which is used until the other requests
-- have been counted again.
local ALL = ""
local second, this_second, last_second = 0, {}, {}

local function advance()
  local now = core.now().sec
  if now ~= second then
    second, last_second, this_second = now, now == second + 1 and this_second or {}, {}
  end
end

local function held(key)
  return math.max(this_second[key] or 0, last_second[key] or 0)
end

local function count(counts, backend)
  counts[ALL] = (counts[ALL] or 0) + 1
  counts[backend] = (counts[backend] or 0) + 1
end

-- Adds the remote ends of the kernel's established connections to `list`. Returns false if there are too
-- many to read. HAProxy serves nothing meanwhile, so only requests that wait may call this.
local function read_peers(list)
  for _, name in ipairs({ "tcp", "tcp6" }) do
    local file, _, errno = io.open("/proc/self/net/" .. name)
    if file then
      local text = file:read(MAX_SOCKET_LIST)
      file:close()
      list.bytes = list.bytes + (text or ""):len()
      if not text or text:len() == MAX_SOCKET_LIST then
        return false
      end
      text:gsub("\n *%d+: %x+:%x+ (%x%x%x%x%x%x%x%x)%x*:(%x+) 01 ", function(word, port)
        local address = string.unpack(">I4", string.pack("=I4", tonumber(word, 16)))
        list.peers[("%08X:%d"):format(address, tonumber(port, 16))] = true
      end)
    elseif name == "tcp" or errno ~= ENOENT then -- a kernel may lack IPv6
      return false
    end
  end
  return true
end

-- Returns whether the client has closed its connection, according to the kernel. HAProxy stops reading when a
-- request fills its buffer, and then misses the close. Requests that are released together share one list of
-- connections, which must be newer than `since`. The kernel may skip a connection while others close, so a
-- connection counts as closed only if it is absent from two readings.
local open = { at = 0, bytes = 0 }

local function has_left(txn, since)
  local peer = txn:get_var("sess.peer")
  if not (peer and peer:find("^%x+:%d+$")) then
    return false
  end
  if open.at <= since or open.at > now_ms(txn) then
    open = { at = now_ms(txn), peers = {}, reads = 0, bytes = 0 }
  end
  local list = open
  while not list.peers[peer] and list.reads < 2 and not list.is_partial do
    list.is_partial = not read_peers(list) or list.is_partial
    list.reads = list.reads + 1
  end
  return not list.peers[peer] and not list.is_partial
end

-- HAProxy 3 does not watch an HTTP/1 connection until its request goes to a server, so held requests ask the
-- kernel whether their client has left. The longer the kernel's list of connections is, the less often it is
-- read. The list must be newer than the request.
local function has_left_meanwhile(txn)
  local since = now_ms(txn) - WATCH_MS - open.bytes // WATCH_BYTES_PER_MS
  return txn.f:fc_http_major() == 1 and since > txn:get_var("txn.start") and has_left(txn, since)
end

local function is_vacant(txn)
  return txn.f:be_conn_free() >= tonumber(RESUME_SLOTS) // 2
end

-- Returns the server that a sticky request's cookie names, or nil. HAProxy itself looks only after all rules.
local function sticky_server(txn, backend)
  local route = backend:gsub("%.canary$", "")
  local cookie = txn.sf:req_cook("swarmpy-" .. route:match("[^:]*$"))
  for name, hex in (STICKY:lookup(backend) or ""):gmatch("([^,=]+)=(%x+)") do
    local address = hex:gsub("..", function(byte)
      return string.char(tonumber(byte, 16))
    end)
    if ("%016x"):format(txn.c:xxh64(route .. address)) == cookie then
      return name
    end
  end
end

-- Whether `max-requests` would put a request in HAProxy's queue. `server` may have been deleted.
local function is_full(txn, server)
  if server and select(2, pcall(txn.f.srv_conn_free, txn.f, server)) == 0 then
    return true
  end
  return (txn.f:be_conn_free() == 0 and txn.f:nbsrv() > 0) or txn.f:queue() > 0
end

-- `lent_slots` returns the slots that workers from before a reload still use, as SERVER=COUNT,... or nil, and
-- the time at which the daemon counted them. Until the daemon's first count, the list is empty, which means
-- that no slot is free.
local unknown_until = math.huge

core.register_task(function()
  local now = core.now()
  unknown_until = now.sec * 1000 + now.usec // 1000 + LEASE_MS
end)

local function lent_slots(txn, backend)
  local at, list = (LENT:lookup(backend) or ""):match("^(%d+)/(.*)")
  if at and now_ms(txn) < (list == "" and unknown_until or tonumber(at) + LEASE_MS) then
    return list, tonumber(at)
  end
end

-- Whether the request may be kept from a slot only by a count of lent slots from before `since`. The daemon
-- is about to renew such a count.
local function awaits_count(txn, backend, server, since)
  local lent, counted_at = lent_slots(txn, backend)
  return lent and counted_at < since and txn.f:stopping() == 0 and not is_full(txn, server)
end

-- Returns whether a server has a slot that is neither lent nor `claimed`, and directs the request to it.
local function find_unlent(txn, list, server, claimed)
  server = server or txn:get_var("txn.server")
  local best, most, is_listed = nil, claimed, list == ""
  for name, lent in list:gmatch("([^,=]+)=(%d+)") do
    local free = tonumber((select(2, pcall(txn.f.srv_conn_free, txn.f, name))))
    if free and (server or name) == name then
      is_listed = true
      if free - tonumber(lent) > most then
        best, most = name, free - tonumber(lent)
      end
    end
  end
  if best then
    txn:set_var("txn.server", best)
  end
  return best ~= nil or not is_listed
end

-- Returns whether the request may go on, and claims its slot. HAProxy counts the slot only after the action
-- has returned. So other threads must respect the claim until this thread calls the function again, or until
-- `lease_ms` has passed.
local claims = {}

local function claim_slot(txn, backend, server, lease_ms)
  local thread, now, claimed = txn.f:thread(), now_ms(txn), 0
  claims[thread] = nil
  for _, claim in pairs(claims) do
    if claim.backend == backend and now < claim.ends then
      claimed = claimed + 1
    end
  end
  local free = txn.f:be_conn_free()
  if is_full(txn, server) or (free > 0 and free <= claimed) then
    return false
  end
  local lent = lent_slots(txn, backend)
  if lent and not find_unlent(txn, lent, server, claimed) then
    return false
  end
  claims[thread] = { backend = backend, ends = now + (lent and LONG_CLAIM_MS or lease_ms) }
  return true
end

-- When a backend loses its last task, HAProxy leaves the requests in its queue to time out. Setting the
-- backup server's limit again makes that server take the queued requests, if it is in use, so that they are
-- held too.
local queued_at = {}

core.register_task(function()
  while true do
    core.msleep(QUEUE_MS // 8)
    local recent = {}
    for backend, at in pairs(queued_at) do
      recent[backend] = core.now().sec <= at + 2 * QUEUE_MS // 1000 and at or nil
    end
    queued_at = recent
    for backend in pairs(recent) do
      core.backends[backend].servers.resume:set_maxconn(RESUME_SLOTS)
    end
  end
end)

local function has_gap_behind(txn, backend)
  return now_ms(txn) < (tonumber(HOLDS:lookup(backend) or "") or 0)
end

-- HAProxy goes on to the next rule after an action's error, and it is also an error to sleep once the client
-- has left. `txn.reason` tells the two apart: it is "left" only during a sleep.
local function sleep(txn, ms)
  txn:set_var("txn.reason", "left")
  core.msleep(ms)
  txn:set_var("txn.reason", "script-error")
end

-- Directs a request to the current worker. It keeps its second attempt, because no task has had it here.
local function resume(txn)
  txn:set_var("txn.server", "resume")
  txn:set_var("txn.resumed_last", txn:get_var("txn.last") or 0)
end

-- Waits until the backend has a task and no service that it depends on is being replaced, for at most
-- `seconds` since the request began. Either kind of wait is called a gap. A request that cannot wait is
-- passed on if there is a task. The action also returns in a worker that a reload has replaced, whose backup
-- server then passes the request to the new worker.
--
-- A request that was held then waits for a free slot until the same deadline, and an upload waits for
-- QUEUE_MS. A request that arrives within `seconds` of a gap counts as held, because the slots may still be
-- busy with the gap's backlog.
local gap_at = {}

core.register_action("hold", { "http-req" }, function(txn, seconds)
  local backend, deadline = txn.f:be_name(), txn:get_var("txn.start") + tonumber(seconds) * 1000
  local function is_in_gap()
    return is_vacant(txn) or (has_gap_behind(txn, backend) and now_ms(txn) < deadline)
  end
  local function must_resume()
    return seconds ~= "0" and txn.f:stopping() ~= 0
  end
  if must_resume() then
    return resume(txn)
  end
  local was_held = is_in_gap() or txn:get_var("txn.hops") ~= nil
  was_held = was_held or now_ms(txn) < (gap_at[backend] or 0) + tonumber(seconds) * 1000
  local queue_deadline = now_ms(txn) + QUEUE_MS
  if seconds ~= "0" and is_full(txn) then
    queued_at[backend] = core.now().sec
  end
  if not was_held and not txn:get_var("txn.upload") and not lent_slots(txn, backend) then
    return
  end
  advance()
  if held(ALL) >= MAX_HELD or held(backend) >= MAX_HELD_PER_ROUTE then
    if is_vacant(txn) then
      unavailable(txn, "hold-limit")
    elseif is_full(txn) or lent_slots(txn, backend) then
      unavailable(txn, "max-requests")
    end
    return
  end
  count(last_second, backend)
  txn:set_var("txn.reason", "script-error")
  local server = sticky_server(txn, backend)
  local counted_in, slept_at
  while true do
    if must_resume() then
      resume(txn)
      break
    end
    local in_gap = is_in_gap()
    if not in_gap and claim_slot(txn, backend, server, was_held and LONG_CLAIM_MS or POLL_MS) then
      break
    end
    if in_gap then
      was_held, gap_at[backend] = true, now_ms(txn)
    end
    if in_gap and has_left_meanwhile(txn) then
      return txn:set_var("txn.reason", "left")
    end
    if now_ms(txn) >= deadline and is_vacant(txn) then
      return unavailable(txn, "hold-timeout")
    end
    local is_overdue = not in_gap and now_ms(txn) >= math.max(queue_deadline, was_held and deadline or 0)
    if is_overdue and not awaits_count(txn, backend, server, queue_deadline - QUEUE_MS // 2) then
      return unavailable(txn, "max-requests")
    end
    advance()
    if counted_in ~= second then
      counted_in = second
      count(this_second, backend)
    end
    slept_at = now_ms(txn)
    -- The fewer requests wait for a slot, the more often each one polls, so that no slot stays free for long.
    sleep(txn, in_gap and POLL_MS or math.random(5, math.min(10 + held(backend), 2 * POLL_MS)))
  end
  local method = txn.sf:method()
  if method ~= "GET" and method ~= "HEAD" and slept_at and has_left(txn, slept_at) then
    return txn:set_var("txn.reason", "left")
  end
  txn:unset_var("txn.reason")
end, 1)

-- Runs for the uploads of a route that has many. `key` is its entry in the table "turns".
local uploading = {}

core.register_action("limit_uploads", { "http-req" }, function(txn, key)
  uploading[key] = true
  local total = 0
  for other in pairs(uploading) do
    total = total + (txn.c:table_conn_cur(other, "turns") or 0)
  end
  if total > MAX_UPLOADS or txn.c:table_conn_cur(key, "turns") > MAX_UPLOADS // 2 then
    unavailable(txn, "upload-limit")
  end
end, 1)

-- Answers a request whose task's connection has ended without a response. HAProxy itself would close the
-- client's connection or refuse its stream, and the client would then send the request again.
core.register_action("unanswered", { "tcp-res" }, function(txn, idle_seconds)
  if not txn.req:may_recv() and not txn.req:is_full() then
    return -- it was the client that left
  end
  if now_ms(txn) + CLOCK_TOLERANCE_MS >= txn:get_var("txn.start") + tonumber(idle_seconds) * 1000 then
    pcall(fail, txn, 504, "idle-timeout", "Gateway timeout", "The application did not answer in time.")
  else
    pcall(fail, txn, 502, "unanswered", "Bad gateway", "The application gave no answer.")
  end
  return act.INVALID -- counts the failure for the task; without pcall, `fail` would not return
end, 1)
