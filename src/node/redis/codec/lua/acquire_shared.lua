-- ACQUIRE by readers, for a batch of distinct keys. Follows readers.lua.
-- KEYS: id, counters, then the lock keys.
-- ARGV: the view; for each run of keys with equal terms its length, ttl, slot, floor, the
-- counts to take in total, and one token per key; mark.
-- Replies {mark, answer}: the view served ('' for none) if it differs; else a list with, for
-- each key, its highest count if granted, a rival if busy, or the name of an error.
local serving = call('GET', KEYS[1]) or ''
if serving ~= ARGV[1] then return { ARGV[#ARGV], serving } end

local function join(key, token, till, count)
  local is_lock, holder = open(key)
  if not is_lock then return 'WRONGTYPE' end
  -- W1, W3: an intent stops new readers only.
  if holder or call('ZSCORE', key, INTENT) and not call('ZSCORE', key, token) then
    return rival(key, holder)
  end
  add(key, token, till)
  return count
end

local replies, done, at = {}, 0, 2
while at < #ARGV do
  local length, slot, floor, total = ARGV[at] + 0, ARGV[at + 2], ARGV[at + 3], ARGV[at + 4]
  local step = total / length
  local count = call('HINCRBY', KEYS[2], slot, total) - total
  if floor ~= '0' and count < floor - step then
    count = floor - step
    call('HSET', KEYS[2], slot, text(count + total))
  end
  local till = text(now() + ARGV[at + 1])
  for i = at + 5, at + 4 + length do
    done, count = done + 1, count + step
    local key = KEYS[done + 2]
    -- The key is free. EXISTS would need another ACL right.
    if call('PTTL', key) == -2 then
      call('ZADD', key, till, ARGV[i])
      call('PEXPIREAT', key, till)
      replies[done] = count
    else
      replies[done] = join(key, ARGV[i], till, count)
    end
  end
  at = at + 5 + length
end
return { ARGV[#ARGV], replies }
