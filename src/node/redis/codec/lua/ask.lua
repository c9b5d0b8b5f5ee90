-- The rare requests, for a batch of distinct keys: EXTEND and forced RELEASE of readers, ACQUIRE
-- with an intent, SWAP and INSPECT. Follows readers.lua.
-- KEYS: id, counters, then the lock keys.
-- ARGV: the view, or '' for any; then for each lock key what is asked, token, ttl,
-- slot, floor, count, and the life of an intent or the token to swap; mark.
-- Replies {mark, answer}: the view served ('' for none) where it is another; else a
-- list, for each key
--   write:       the highest count if granted; else a rival
--   keep, heal:  {'kept' or 'made', count}, {'lost'}, or 'lost' and a rival
--   swap, seize: the highest count if granted; else {'lost'}, or 'lost' and a rival
--   inspect:     {} where the key is free; else a rival
--   release:     1 deleted, 0 nothing there, -1 another holder's
--   look:        {remaining ttl}
-- or the name of an error. A rival is {remaining ttl, holder}, or {remaining ttl} of
-- readers.
local serving = redis.call('GET', KEYS[1]) or ''
if ARGV[1] ~= '' and serving ~= ARGV[1] then return { ARGV[#ARGV], serving } end

local function counter(slot) return tonumber(redis.call('HGET', KEYS[2], slot) or 0) end

local function count_to(slot, count)
  redis.call('HSET', KEYS[2], slot, text(count))
  return count
end

-- Takes `count` counts of the slot, the highest of which is `floor` at least.
local function take(slot, count, floor)
  if floor == 0 then return redis.call('HINCRBY', KEYS[2], slot, count) end
  return count_to(slot, math.max(counter(slot) + count, floor))
end

-- Raises the life of the token that is stored alone. Below 0: it has lost its expiry,
-- and gets one again.
local function raise(key, ttl)
  if redis.call('PTTL', key) < ttl then redis.call('PEXPIRE', key, ttl) end
end

-- Each function takes the holder as `open` returns it.
local ask = {}

-- Readers were there a moment ago.
function ask.look(key, holder)
  if holder then return { math.max(redis.call('PTTL', key), 0) } end
  return rival(key)
end

function ask.inspect(key, holder)
  return holder == false and {} or rival(key, holder)
end

-- N16: replaces the token of a handed-over lease, and keeps its expiry. With a count of 0 it
-- undoes a swap, in any view, and must not change a counter.
function ask.swap(key, holder, token, _, slot, floor, count, before)
  if holder ~= before then return { 'lost', unpack(ask.inspect(key, holder)) } end
  redis.call('SET', key, token, 'KEEPTTL')
  return count > 0 and take(slot, count, floor) or 0
end

-- The same, but it takes a free key too.
function ask.seize(key, holder, token, ttl, slot, floor, count, before)
  if holder ~= false then return ask.swap(key, holder, token, ttl, slot, floor, count, before) end
  redis.call('SET', key, token, 'PX', ttl)
  return take(slot, count, floor)
end

function ask.write(key, holder, token, ttl, slot, floor, count, life)
  count = take(slot, count, floor)
  if holder == token then
    raise(key, ttl)
  elseif holder then
    return rival(key, holder)
  else
    local intent = tonumber(redis.call('ZSCORE', key, INTENT) or 0)
    if redis.call('ZCARD', key) > (intent > 0 and 1 or 0) then
      -- Each change wakes all who wait: it is renewed once half of it has passed.
      if intent < now() + life / 2 then add(key, INTENT, now() + life) end
      return rival(key)
    end
    redis.call('SET', key, token, 'PX', ttl)
  end
  return count
end

-- Turns the exclusive holder into a reader, never for a shorter time. Redis does not undo a script,
-- so the lock is put back if the ACL denies a command for readers.
local function downgrade(key, token, ttl)
  ttl = math.max(redis.call('PTTL', key), ttl)
  local till = now() + ttl
  redis.call('DEL', key)
  local is_added, failure = pcall(add, key, token, till)
  if not is_added then
    redis.call('SET', key, token, 'PX', ttl)
    error(failure)
  end
end

local function extend(key, holder, token, ttl, slot, floor, heals)
  local reply = 'kept'
  if holder == token then
    downgrade(key, token, ttl)
  elseif holder then
    return { 'lost', redis.call('PTTL', key), holder }
  elseif redis.call('ZSCORE', key, token) then
    -- Removes nothing. A full server refuses ZADD as a script's first write.
    redis.call('ZREM', key, '')
    add(key, token, now() + ttl)
  elseif heals then
    reply = 'made'
    add(key, token, now() + ttl)
  else
    return { 'lost' }
  end
  local count = counter(slot)
  if floor > count then count = count_to(slot, floor) end
  return { reply, count }
end

function ask.keep(key, holder, token, ttl, slot, floor)
  return extend(key, holder, token, ttl, slot, floor, false)
end

function ask.heal(key, holder, token, ttl, slot, floor)
  return extend(key, holder, token, ttl, slot, floor, true)
end

ask.release = remove

local replies = {}
for i = 3, #KEYS do
  local key, at = KEYS[i], (i - 3) * 7 + 2
  local is_lock, holder = open(key)
  if not is_lock then
    replies[#replies + 1] = 'WRONGTYPE'
  else
    replies[#replies + 1] = ask[ARGV[at]](
      key, holder, ARGV[at + 1], tonumber(ARGV[at + 2]), ARGV[at + 3],
      tonumber(ARGV[at + 4]), tonumber(ARGV[at + 5]), ARGV[at + 6]
    )
  end
end
return { ARGV[#ARGV], replies }
