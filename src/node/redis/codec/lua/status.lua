-- STATUS. Every connect uploads this text, so it is explained at `Script::Status`.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch', 'based')
local serving = redis.call('GET', KEYS[1])
if KEYS[3] and serving and tonumber(redis.call('HGET', KEYS[3], '1/0/0') or 0) < tonumber(ARGV[1]) then
  if member[4] == member[3] or tonumber(member[3]) >= tonumber(ARGV[2]) then
    redis.pcall('DEL', KEYS[1])
    serving = false
  elseif type(redis.pcall('HSET', KEYS[3], '1/0/0', ARGV[1])) == 'number' then
    redis.call('HSET', KEYS[2], 'based', member[3])
  end
end
if member[3] and not serving then member[2] = false end
return { ARGV[#ARGV], { serving or '', member[1] or '', member[2] or '' } }
