-- ADOPT: serve a decided view, if nonce and incarnation are as it lists them.
-- KEYS: id, member, counters. ARGV: epoch, view, document, nonce,
-- incarnation, optionally the base of the single-owner fence counter (A6) and then 'based' to record
-- that it has one, mark.
-- It notes when the node begins to serve, for operators. If the node was quarantined by a
-- version that does not write `since`, it does not: see `stamp.rs`.
-- Replies {mark, answer}: 1 (done, or as new a view is served already); where
-- refused, as STATUS does.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch', 'since')
local serving = redis.call('GET', KEYS[1])
-- An epoch without its view shows that some keys were lost, which voids the stamp (O8).
if member[3] and not serving then member[2] = false end
if member[1] ~= ARGV[4] or member[2] ~= ARGV[5] then
  return { ARGV[#ARGV], { serving or '', member[1] or '', member[2] or '' } }
end
if tonumber(member[3] or -1) < tonumber(ARGV[1]) then
  -- Deletes nothing. A full server lets a script finish once it has run a write command, and it
  -- needs the view to keep extending its leases.
  redis.call('HDEL', KEYS[2], '')
  -- These change nothing either. Redis does not undo a script, so an ACL must stop it here or not
  -- at all.
  redis.call('HSET', KEYS[2], 'nonce', member[1])
  redis.call('SET', KEYS[2], '', 'NX')
  -- `epoch` is there from ADOPT to QUARANTINE.
  local time = member[4] and not member[3] and redis.call('TIME')
  -- Counters start afresh: each view has its own range of fences.
  redis.call('DEL', KEYS[3])
  if #ARGV >= 7 then redis.call('HSET', KEYS[3], '1/0/0', ARGV[6]) end
  if #ARGV == 8 then redis.call('HSET', KEYS[2], 'based', ARGV[1]) end
  if time then
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    redis.call('HSET', KEYS[2], 'admitted', string.format('%.0f', now))
  end
  redis.call('HSET', KEYS[2], 'epoch', ARGV[1], 'doc', ARGV[3])
  -- Leaves a trace in the command statistics that outlasts the deletion of all keys (T8).
  redis.pcall('HINCRBY', KEYS[2], 'epoch', 0)
  redis.call('HDEL', KEYS[2], 'since', 'promised', 'ballot', 'next', 'next_doc')
  redis.call('SET', KEYS[1], ARGV[2])
end
return { ARGV[#ARGV], 1 }
