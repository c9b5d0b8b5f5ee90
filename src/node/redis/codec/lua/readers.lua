-- Helpers that precede every script that handles readers.
--
-- Readers share a key as a sorted set. A member is a token, and its score is its expiry in
-- milliseconds of the server's clock. The set expires with its last member. The writers' intent
-- is a member too: while it is there, no new reader is admitted.
local call, KEYS, ARGV = redis.call, KEYS, ARGV
local INTENT = '00000000000000000000000000000000 intent'

-- Read on demand: some servers refuse writes after TIME, and only readers need it.
local millis
local function now()
  if not millis then
    local time = call('TIME')
    millis = time[1] * 1000 + math.floor(time[2] / 1000)
  end
  return millis
end

-- Not tostring, which writes large numbers with an exponent.
local function text(number) return string.format('%.0f', number) end

-- Removes expired readers. Returns whether the key is free or a lock, and the holder: the token
-- of an exclusive lock, false for a free key, or nil where readers are or just were.
local function open(key)
  local holder = redis.pcall('GET', key)
  if type(holder) ~= 'table' then return true, holder end
  local first = redis.pcall('ZRANGE', key, '0', '0', 'WITHSCORES')
  if first.err or #first[1] < 32 or first[1]:sub(1, 32):find('%X') then return false end
  if tonumber(first[2]) < now() then call('ZREMRANGEBYSCORE', key, '-inf', '(' .. text(now())) end
  return true, nil
end

-- Returns the expiry of the last member, or nil for an empty set.
local function last(key)
  return tonumber(call('ZRANGE', key, '-1', '-1', 'WITHSCORES')[2])
end

-- Keeps a member until `till` or longer.
local function add(key, member, till)
  if type(redis.pcall('ZADD', key, 'GT', text(till), member)) == 'table' then
    -- Redis 6.0 lacks GT. Any other error recurs here.
    call('ZADD', key, text(math.max(till, call('ZSCORE', key, member) or 0)), member)
  end
  call('PEXPIREAT', key, text(last(key)))
end

-- Returns {remaining ttl, holder}, or {remaining ttl} of readers.
local function rival(key, holder)
  if holder then return { call('PTTL', key), holder } end
  return { math.max((last(key) or now()) - now(), 0) }
end

-- Releases a reader of an opened key. Returns 1 released, 0 nothing there, -1 another holder's.
local function remove(key, holder, token)
  -- W5: the node may have missed that a writer became a reader.
  if holder then return holder == token and call('DEL', key) or -1 end
  if call('ZREM', key, token) == 0 then return 0 end
  local till = last(key)
  if till then call('PEXPIREAT', key, text(till)) end
  return 1
end
