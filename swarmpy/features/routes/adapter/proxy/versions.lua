-- Gives a page the assets of its own version. These actions run only while a route has several versions.
--
-- A page sets a cookie that names its version. Where that is absent or wrong, as for a page from a cache, a
-- version that lacks an asset redirects to the same URL, with a parameter that lists the versions tried.

local VERSIONS = Map.new(os.getenv("VERSIONS_FILE"), Map._str)
local POLL_MS, MAX_WAIT_MS = 50, 2000
local COOKIE = "%s=%s; Path=/; Max-Age=300; HttpOnly; SameSite=Lax"
local TRIED = "swarmpy_tried"

local function set_of(words)
  local set = {}
  for word in words:gmatch("%w+") do
    set[word] = true
  end
  return set
end

local ASSET_EXTENSIONS = set_of("js mjs css wasm woff woff2 ttf otf svg png jpg jpeg gif webp avif")
local ASSET_DESTINATIONS = set_of("script style font worker")

-- Returns a route's versions, each with its name and its servers as BACKEND/SERVER.
local function versions_of(route)
  local versions = {}
  for name, list in (VERSIONS:lookup(route) or ""):gmatch("(%w+)=([^|]*)") do
    local servers = {}
    for server in list:gmatch("[^,]+") do
      table.insert(servers, route .. server)
    end
    table.insert(versions, { name = name, servers = servers })
  end
  return versions
end

local function cookie_name(route)
  return "swarmpy-" .. route:match("[^:]*$") .. "-version"
end

-- Returns "page", "asset" or nil.
local function kind_of(txn)
  if txn.sf:req_fhdr("accept"):find("text/html", 1, true) then
    return "page"
  end
  local extension = txn.sf:path():lower():match("%.(%w+)$")
  local is_asset = ASSET_EXTENSIONS[extension] or ASSET_DESTINATIONS[txn.sf:req_fhdr("sec-fetch-dest")]
  if is_asset and txn.sf:method() == "GET" then
    return "asset"
  end
end

-- Returns the value of the parameter TRIED or "", and sets `txn.original` to the path and query without it.
-- The path must stay as it is, because it has already chosen the route and its protections.
local function take_tried(txn)
  local original, tried = txn.sf:pathq():match("^(.*)[?&]" .. TRIED .. "=([%w.]+)$")
  if not original or original:match("^[^?]*") ~= txn.sf:path() then
    return ""
  end
  txn:set_var("txn.original", original)
  return tried
end

-- Returns the servers of the versions that `accepts`, and whether the route has such a version.
-- It cannot leave out those that are down: `srv_is_up` overwrites the string that Lua passes to it.
local function candidates(route, accepts)
  local servers, exists = {}, false
  for _, version in ipairs(versions_of(route)) do
    if accepts(version.name) then
      exists = true
      table.move(version.servers, 1, #version.servers, #servers + 1, servers)
    end
  end
  return servers, exists
end

-- Returns a server of a version that `accepts`, or nil. If such a version exists but has no server here yet,
-- it waits for the first one, which another node may be using already.
local function await_server(txn, route, accepts)
  for _ = 1, MAX_WAIT_MS // POLL_MS do
    local servers, exists = candidates(route, accepts)
    if #servers > 0 then
      return servers[math.random(#servers)]
    end
    if not exists or txn.sf:stopping() == "1" then
      return nil
    end
    core.msleep(POLL_MS)
  end
end

local function direct_asset(txn, route)
  local tried = take_tried(txn)
  local excluded, wanted = set_of(tried), txn.sf:req_cook(cookie_name(route))
  txn:set_var("txn.tried", tried)
  -- Other clients, such as those of an object store, expect their 404 and may follow no redirect.
  if txn.sf:req_fhdr("user-agent"):find("^Mozilla/") or txn.sf:req_fhdr("referer") ~= "" then
    local target = txn:get_var("txn.original") or txn.sf:pathq()
    txn:set_var("txn.query", target:match("%?(.*)") or "")
  end
  local server = await_server(txn, route, function(name)
    if tried == "" then
      return name == wanted
    end
    return not excluded[name]
  end)
  if server then
    local backend, name = server:match("(.*)/(.*)")
    txn:set_var("txn.server", name)
    txn:set_var("txn.version", backend == route and "stable" or "asset")
  end
end

core.register_action("choose_version", { "http-req" }, function(txn)
  local route, kind = txn:get_var("txn.route"), kind_of(txn)
  if kind then
    txn:set_var("txn.kind", kind)
    txn:set_var("txn.versioned", route) -- txn.route may become the canary's backend
  end
  if kind == "asset" then
    direct_asset(txn, route)
  end
end)

-- Returns the name of the version that has answered, or nil.
local function answering_version(txn, versions)
  local answering = txn.sf:be_name() .. "/" .. txn.sf:srv_name()
  for _, version in ipairs(versions) do
    for _, server in ipairs(version.servers) do
      if server == answering then
        return version.name
      end
    end
  end
end

-- Returns "shared" if the task offers the response to shared caches, "private" if it forbids them, or nil.
local function cache_scope(txn)
  local headers = txn.http:res_get_headers()
  for name in pairs(headers) do
    if name:find("cdn%-cache%-control$") or name == "surrogate-control" then
      return "shared"
    end
  end
  local values = headers["cache-control"] or { [0] = "" }
  local control = table.concat(values, ",", 0, #values):lower() .. ","
  if control:find("private%s*,") or control:find("no%-store") then
    return "private"
  end
  local lifetime = control:match('s%-maxage="?(%d+)') or control:match('max%-age="?(%d+)')
  if control:find("no%-cache%s*,") or tonumber(lifetime or "") == 0 then
    return control:find("public") and "shared" or nil
  end
  if lifetime or control:find("public") or headers["expires"] then
    return "shared"
  end
end

local function is_html(txn)
  return txn.sf:res_fhdr("content-type"):lower():find("^text/html") ~= nil
end

local function mark_page(txn, route, version)
  local scope = cache_scope(txn)
  if scope == "shared" or not (is_html(txn) or txn.f:status() == 304) then
    return
  end
  if scope ~= "private" then
    txn.http:res_add_header("cache-control", "private")
  end
  local cookie = COOKIE:format(cookie_name(route), version)
  if txn:get_var("txn.scheme") == "https" then
    cookie = cookie .. "; Secure"
  end
  txn.http:res_add_header("set-cookie", cookie)
end

-- Sets `txn.elsewhere` to a relative URL if the asset is missing, and another version may have it.
local function redirect_missing(txn, versions, version)
  local status, query, tried = txn.f:status(), txn:get_var("txn.query"), txn:get_var("txn.tried")
  local is_missing = status == 404 or (status == 200 and is_html(txn)) -- a single-page application's fallback
  local excluded = set_of(tried)
  if not is_missing or not query or excluded[version] then
    return
  end
  for _, other in ipairs(versions) do
    if other.name ~= version and not excluded[other.name] then
      local start = query == "" and "?" or "?" .. query .. "&"
      local list = tried == "" and version or tried .. "." .. version
      return txn:set_var("txn.elsewhere", start .. TRIED .. "=" .. list)
    end
  end
end

core.register_action("note_version", { "http-res" }, function(txn)
  local route = txn:get_var("txn.versioned")
  local versions = versions_of(route)
  local version = answering_version(txn, versions)
  if version and txn:get_var("txn.kind") == "page" then
    mark_page(txn, route, version)
  elseif version then
    redirect_missing(txn, versions, version)
  end
end)
