-- STATUS. Every connect uploads this text, so it is explained at `Script::Status`.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch')
local serving = redis.call('GET', KEYS[1])
if KEYS[3] and serving and tonumber(redis.call('HGET', KEYS[3], '1/0/0') or 0) < tonumber(ARGV[1]) then
  redis.pcall('DEL', KEYS[1])
  serving = false
end
if member[3] and not serving then member[2] = false end
return { ARGV[#ARGV], { serving or '', member[1] or '', member[2] or '' } }
