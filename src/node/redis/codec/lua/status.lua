-- STATUS. KEYS: id, member. ARGV: mark. Replies {mark, {view served, nonce,
-- incarnation stamped}}, each '' where it is not there. For a lossy server, the counters are a third
-- key, and their base precedes the mark.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch')
local serving = redis.call('GET', KEYS[1])
-- A fence counter below its base was lost, so the node stops granting (A6).
if KEYS[3] and serving and tonumber(redis.call('HGET', KEYS[3], '1/0/0') or 0) < tonumber(ARGV[1]) then
  redis.pcall('DEL', KEYS[1])
  serving = false
end
-- An epoch without its view shows that some keys were lost, which voids the stamp (O8).
if member[3] and not serving then member[2] = false end
return { ARGV[#ARGV], { serving or '', member[1] or '', member[2] or '' } }
