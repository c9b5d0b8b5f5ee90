-- Runs commands unless a higher fence is stored. An error reply means that no command has run.
--
-- KEYS: the fence key; then the commands' keys, unless the user's ACL keeps them from being declared.
-- ARGV: 1 the fence; 2 the fence key's TTL in seconds, or 0; 3 "multi" for a transaction;
--       4 a second fence key, or ""; 5 a key in the same hash slot that does not exist;
--       6 the number of keys to check, each as the key and the error if the cluster refuses it;
--       then for each command its class, the number of its parts, and the parts.
-- A class is "r" (read), "w" (write), "m" (write that needs memory), "7" (write that is valid from
-- Redis 7.0 on), or "?" (ask the server).
-- Replies with the commands' replies, then the numbers of those that are errors, then an empty map,
-- which shows the client's protocol. The errors are sent as text: some clients would take a nested
-- error for a refusal of the script, and send it again.

local is_redis_6 = not redis.acl_check_cmd

-- A call without arguments only loads the script and checks the user's rights. It replies 0 if the
-- user is known to lack the right for MULTI.
if not ARGV[1] then return (is_redis_6 or redis.acl_check_cmd('MULTI')) and 1 or 0 end

-- Otherwise Redis 6.2 may be configured to refuse a write after TTL.
if is_redis_6 then redis.replicate_commands() end

local fence, is_transaction, scratch_key = ARGV[1], ARGV[3] == 'multi', ARGV[5]

local function error_of(reply)
  return type(reply) == 'table' and reply.err
end

local function has_code(reply, code)
  local text = error_of(reply)
  return text and text:sub(1, #code) == code
end

local function wrong_arity(name)
  return { err = "ERR wrong number of arguments for '" .. name:lower() .. "' command" }
end

local function unknown_command(name)
  return { err = "ERR unknown command '" .. name .. "'" }
end

-- Like redis.pcall, but errors have the codes that they have outside a script.
local function call(name, ...)
  local reply = redis.pcall(name, ...)
  local text = error_of(reply)
  if not text then return reply end
  -- Redis 6.2 puts the script's line before its own errors, and some of them have no code.
  local dash, rest = text:match('^@user_script: %d+: (%-?)(.-)%s*$')
  if rest then text = dash == '-' and rest or 'ERR ' .. rest end
  if text:find('^ERR Wrong number of args calling') then return wrong_arity(name) end
  if text:find('^ERR Unknown [%a ]*command called from') then return unknown_command(name) end
  text = text:gsub('^ERR ACL failure in script:', 'NOPERM')
  return { err = text:gsub('^ERR The user executing the script', 'NOPERM this user') }
end

-- Returns true if Redis Cluster would refuse a command on the key: it is in another hash slot, or
-- the slot is migrating and the key is not here.
local function cluster_refuses(key)
  local reply = call('EXISTS', KEYS[1], key)
  if has_code(reply, 'NOPERM') then reply = call('GET', key) end
  return has_code(reply, 'ERR')
end

local fence_keys, ttls = { KEYS[1] }, {}
if ARGV[4] ~= '' and not cluster_refuses(ARGV[4]) then fence_keys[2] = ARGV[4] end
for index, key in ipairs(fence_keys) do
  local highest = call('GET', key)
  if error_of(highest) then return highest end
  -- Fences exceed 2^53, so they are compared as text.
  if highest and (#highest > #fence or #highest == #fence and highest > fence) then
    return { err = 'STALEFENCE ' .. fence .. ' is older than ' .. highest }
  end
  -- Another writer may rely on a longer TTL, so it is never shortened.
  local ttl, left = ARGV[2], highest and call('TTL', key)
  if left == -1 then ttl = '0' end
  if ttl ~= '0' and type(left) == 'number' and left > tonumber(ttl) then ttl = left end
  ttls[index] = ttl
end

local checks_end = 6 + 2 * ARGV[6]
for at = 7, checks_end, 2 do
  local key = ARGV[at]
  if key ~= scratch_key then
    -- GET cannot tell that a key has yet to be imported, so undeclared keys need EXISTS.
    local reply = call('EXISTS', KEYS[1])
    if error_of(reply) then return reply end
    reply = is_redis_6 and is_transaction and call('EXISTS', key)
    if has_code(reply, 'NOPERM') then return { err = 'EXECABORT ' .. reply.err } end
  end
  if cluster_refuses(key) then return { err = ARGV[at + 1] } end
end

-- Returns an error if the fence could not be stored.
local function store_fence()
  for index, key in ipairs(fence_keys) do
    local ttl = ttls[index]
    local reply = ttl == '0' and call('SET', key, fence) or call('SET', key, fence, 'EX', ttl)
    if error_of(reply) then return reply end
  end
end

local refusal = store_fence()
local out_of_memory = has_code(refusal, 'OOM') and refusal
if refusal and not out_of_memory then return refusal end

-- Returns the class of the command in ARGV[first] to ARGV[last], or the error that refuses it.
local function look_up(first, last)
  local name = ARGV[first]
  local reply = call('COMMAND', 'INFO', name)
  if error_of(reply) then
    return { err = reply.err .. ' (a fenced call needs +command to check ' .. name .. ')' }
  end
  local info = reply[1]
  if info and info[10] and info[10][1] and last > first then
    name = name .. '|' .. ARGV[first + 1]
    info = call('COMMAND', 'INFO', name)[1]
  end
  if not info or ARGV[first]:find('|', 1, true) then return unknown_command(name) end
  local arity, parts = info[2], last - first + 1
  if arity > 0 and parts ~= arity or parts < -arity then return wrong_arity(name) end
  local class = '?'
  for _, flag in ipairs(info[3]) do
    if flag.ok == 'noscript' then return { err = 'ERR ' .. name .. ' cannot run in a script' } end
    if flag.ok == 'denyoom' then class = 'm' end
  end
  return class
end

-- Redis 6.2 cannot check a user's rights, so a command is tried: a read as it is, and a write with
-- the scratch key in place of every argument. Its real keys are declared, or were checked above.
local function try(class, first, last)
  local name = ARGV[first]
  if class == 'r' then return call(unpack(ARGV, first, last)) end
  if class == '?' or name:upper() == 'PUBLISH' then return end
  local arguments = { scratch_key }
  for index = 2, last - first do arguments[index] = scratch_key end
  local reply = call(name, unpack(arguments))
  -- This deletes the key, and needs no further right.
  call('SET', scratch_key, '', 'XX', 'PXAT', 1)
  return not has_code(reply, "NOPERM this user can't access") and reply
end

-- Returns the error with which the server would refuse a command before running it.
local function rejection(class, first, last)
  local name, known_class = ARGV[first], class
  if class == '7' and is_redis_6 then return wrong_arity(name) end
  if class == '?' then class = look_up(first, last) end
  if error_of(class) then return class end
  if not is_redis_6 then
    -- The arity is right by now. Some servers crash here if it is not.
    local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(ARGV, first, last))
    if not is_known then return unknown_command(name) end
    if not is_allowed then
      return { err = "NOPERM this user may not run '" .. name:lower() .. "' with these arguments" }
    end
  elseif is_transaction then
    local reply = try(known_class, first, last)
    if has_code(reply, 'NOPERM') or has_code(reply, 'ERR unknown command') then return reply end
  end
  return class == 'm' and out_of_memory
end

-- Iterates over the commands' numbers, classes, and first and last indexes in ARGV.
local function commands()
  local number, last = 0, checks_end
  return function()
    local class, first = ARGV[last + 1], last + 3
    if not class then return end
    number, last = number + 1, last + 2 + ARGV[last + 2]
    return number, class, first, last
  end
end

-- A script that has written may exceed maxmemory, so the limit is applied here.
local replies, will_run = {}, false
if is_transaction or out_of_memory then
  for number, class, first, last in commands() do
    local rejected = rejection(class, first, last)
    if rejected and is_transaction then
      return { err = 'EXECABORT (Index ' .. number - 1 .. ', error: ' .. rejected.err .. ')' }
    end
    replies[number], will_run = rejected or nil, will_run or not rejected
  end
end
if out_of_memory and will_run then
  -- After a write that needs no memory, the server accepts the fence too.
  call('PERSIST', KEYS[1])
  refusal = store_fence()
  if refusal then return refusal end
end

-- Lua rounds integers beyond this.
local EXACT_LIMIT = 2 ^ 53
local function is_exact(reply)
  if type(reply) == 'number' then return reply > -EXACT_LIMIT and reply < EXACT_LIMIT end
  if type(reply) == 'table' then
    for _, part in ipairs(reply) do
      if not is_exact(part) then return false end
    end
  end
  return true
end

-- Reads the result of an increment again, as text. The client converts it.
local function exact_reply(first)
  local name, reply = ARGV[first]:upper(), nil
  if name == 'HINCRBY' then
    reply = call('HGET', ARGV[first + 1], ARGV[first + 2])
  elseif name == 'INCR' or name == 'DECR' or name == 'INCRBY' or name == 'DECRBY' then
    reply = call('GET', ARGV[first + 1])
  end
  if type(reply) == 'string' then return reply end
  return { err = 'INEXACT ' .. name .. ' has run, but a script cannot return its reply: it has an integer beyond 2^53' }
end

local function run(first, last)
  -- In Redis 6.2, INCRBYFLOAT can shrink the argument buffer of all scripts without updating its
  -- size, and a later, longer command crashes the server. SET with EX discards that buffer.
  if is_redis_6 and ARGV[first]:upper() == 'INCRBYFLOAT' then
    call('SET', KEYS[1], fence, 'EX', 3600)
    store_fence()
  end
  return call(unpack(ARGV, first, last))
end

local failed = {}
for number, _, first, last in commands() do
  local reply = replies[number] or run(first, last)
  if not is_exact(reply) then reply = exact_reply(first) end
  if error_of(reply) then
    reply, failed[#failed + 1] = reply.err, number
  end
  replies[number] = reply
end
replies[#replies + 1] = failed
replies[#replies + 1] = { map = {} }
return replies
