-- STATUS. KEYS: id, member. ARGV: mark. Replies {mark, {view served, nonce,
-- incarnation stamped}}, each '' where it is not there.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch')
local serving = redis.call('GET', KEYS[1])
-- An epoch without its view shows that some keys were lost, which voids the stamp (O8).
if member[3] and not serving then member[2] = false end
return { ARGV[#ARGV], { serving or '', member[1] or '', member[2] or '' } }
