-- The wait queue of one key. proto/src/node/wait_queue.rs is its specification.
-- KEYS: the queue, the waiter hint
-- ARGV: 'remove', waiter, channel prefix, lock key
--       'join' or 'follow', waiter, earlier ticket or '', the queue's TTL, the hint's TTL
-- 'follow' joins only a queue that has waiters. Both return {ticket, waiters ahead, head}, or {}
-- if the queue is not in use.
local queue, waiter = KEYS[1], ARGV[2]
local ahead = redis.call('ZRANK', queue, waiter)

if ARGV[1] == 'remove' then
  if ahead then redis.call('ZREM', queue, waiter) end
  -- The bound keeps the script short. Waiters evict any further dead heads.
  for _ = 1, ahead == 0 and 4096 or 0 do
    local head = redis.call('ZRANGE', queue, 0, 0)[1]
    if not head then break end
    local are_readers = waiter:sub(17, 17) == '1' and head:sub(17, 17) == '1'
    if redis.call('PUBLISH', ARGV[3] .. head:sub(1, 16), head .. ARGV[4]) > 0 and not are_readers then break end
    redis.call('ZREM', queue, head)
  end
  return {}
end

-- U6: the queue would starve a waiter that cannot join it.
if redis.call('GET', KEYS[2]) == '1' then return {} end
local ticket = tonumber(ARGV[3])
if not ahead then
  local last = redis.call('ZRANGE', queue, -1, -1, 'WITHSCORES')[2]
  if not last and ARGV[1] == 'follow' then return {} end
  local tail = (last or 0) + 1
  ticket = math.min(ticket or tail, tail)
  redis.call('ZADD', queue, ticket, waiter)
  ahead = redis.call('ZRANK', queue, waiter)
elseif not ticket then
  ticket = tonumber(redis.call('ZRANGE', queue, ahead, ahead, 'WITHSCORES')[2])
end
local head = ahead == 0 and waiter or redis.call('ZRANGE', queue, 0, 0)[1]
redis.call('PEXPIRE', queue, ARGV[4])
redis.call('SET', KEYS[2], 'q', 'PX', ARGV[5])
return {ticket, ahead, head}
