-- The wait queue of one key. proto/src/node/wait_queue.rs is its specification.
-- KEYS: the queue, the waiter hint, and the key of the waiter's name, which ends with the waiter
-- ARGV: 'remove', waiter, channel prefix, lock key
--       'join' or 'follow', waiter, earlier ticket or '', the queue's TTL, the hint's TTL, its name
--       'describe', any waiter, the readers' key on the server or '', how many to list
--       A caller of permits appends the channel prefix, the key, and the prefix of the permits' names.
-- 'follow' joins only a queue that has waiters. Both return {ticket, waiters ahead, head, the head's
-- name for a reader}, or {} if the queue is not in use. 'describe' returns {TIME, the readers with
-- their scores, the waiters, their names}.
local queue, names, waiter = KEYS[1], KEYS[3]:sub(1, -33), ARGV[2]

if ARGV[1] == 'describe' then
  local readers = ARGV[3] == '' and {} or redis.pcall('ZRANGE', ARGV[3], -ARGV[4] - 1, -1, 'WITHSCORES')
  local ids, named = redis.call('ZRANGE', queue, 0, ARGV[4] - 1), {}
  for at, id in ipairs(ids) do named[at] = redis.call('GET', names .. id) end
  return { redis.call('TIME'), readers.err and {} or readers, ids, named }
end

local wants_permits = waiter:sub(17, 17) == '2'

local function remove(id)
  return redis.call('ZREM', queue, id) == 1 and redis.call('DEL', names .. id)
end

local function weight(id) return tonumber(id:sub(21, 23), 16) or 1 end

-- U8: returns the first waiters for which enough permits are free, and how many are left after all
-- waiters.
local function admitted()
  local permits, free, first = {}, 0, {}
  -- Appending a digit is several times faster than formatting a number.
  local digits = { [0] = '0', '1', '2', '3', '4', '5', '6', '7', '8', '9' }
  for n = 0, tonumber(waiter:sub(24, 26), 16) - 1 do
    permits[n + 1] = (n < 10 and ARGV[#ARGV] or permits[(n - n % 10) / 10 + 1]) .. digits[n % 10]
  end
  for _, holder in ipairs(redis.call('MGET', unpack(permits))) do
    if not holder then free = free + 1 end
  end
  for _, id in ipairs(redis.call('ZRANGE', queue, 0, free)) do
    free = free - weight(id)
    if free >= 0 then first[#first + 1] = id end
  end
  return first, free
end

-- Wakes the first waiter from `head` on whose process is connected, and removes those before it.
local function wake_head(channels, key, head)
  -- The bound keeps the script short. Waiters evict any further dead heads.
  for _ = 1, 4096 do
    if not head then break end
    local are_readers = waiter:sub(17, 17) == '1' and head:sub(17, 17) == '1'
    if redis.call('PUBLISH', channels .. head:sub(1, 16), head .. key) > 0 and not are_readers then break end
    remove(head)
    head = redis.call('ZRANGE', queue, 0, 0)[1]
  end
end

if ARGV[1] == 'remove' then
  local front = redis.call('ZRANGE', queue, 0, 1)
  if not remove(waiter) then return {} end
  if front[1] == waiter then wake_head(ARGV[3], ARGV[4], front[2]) end
  if wants_permits and front[2] then
    local first = admitted()
    for n = 2, #first do redis.call('PUBLISH', ARGV[3] .. first[n]:sub(1, 16), first[n] .. ARGV[4]) end
  end
  return {}
end

-- U6: the queue would starve a waiter that cannot join it.
if redis.call('GET', KEYS[2]) == '1' then return {} end
local head = redis.call('ZRANGE', queue, 0, 0)[1]
-- U8: nobody would evict a dead head as long as too few permits are free for it.
if wants_permits and head ~= waiter and weight(head or '') > 1 then
  wake_head(ARGV[7], ARGV[8], head)
  head = redis.call('ZRANGE', queue, 0, 0)[1]
end
local ticket, ahead = tonumber(ARGV[3]), 0
if ARGV[1] == 'follow' then
  if not head or wants_permits and select(2, admitted()) >= weight(waiter) then return {} end
end
ticket = ticket or (head and redis.call('ZRANGE', queue, -1, -1, 'WITHSCORES')[2] or 0) + 1
-- The waiter has no ticket yet if it asks again before the answer.
local is_new = head ~= waiter and redis.call('ZADD', queue, 'NX', ticket, waiter) == 1
if head and head ~= waiter then ahead = redis.call('ZRANK', queue, waiter) end
if not is_new and ARGV[3] == '' then
  ticket = tonumber(redis.call('ZRANGE', queue, ahead, ahead, 'WITHSCORES')[2])
end
if ahead == 0 then head = waiter end
redis.call('PEXPIRE', queue, ARGV[4])
redis.call('SET', names .. waiter, ARGV[6], 'PX', ARGV[4])
redis.call('SET', KEYS[2], 'q', 'PX', ARGV[5])
if wants_permits and ahead > 0 and ahead < #admitted() then ahead = 0 end
return {ticket, ahead, head, waiter:sub(17, 17) == '1' and redis.call('GET', names .. head)}
