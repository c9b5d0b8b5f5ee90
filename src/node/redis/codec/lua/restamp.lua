-- RESTAMP: carry the state over to a new incarnation of a durable server.
-- KEYS: id, member. ARGV: expected incarnation, new one, mark. Replies
-- {mark, answer}: 1; where it is not as expected, as STATUS does. Entries may
-- have expired while the server was down: its service begins again, as in ADOPT.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch')
if member[2] ~= ARGV[1] then
  return { ARGV[#ARGV], { redis.call('GET', KEYS[1]) or '', member[1] or '', member[2] or '' } }
end
local time = member[3] and redis.call('TIME')
-- As in ADOPT: lets the script finish on a full server.
redis.call('HDEL', KEYS[2], '')
redis.call('HSET', KEYS[2], 'inc', ARGV[2])
redis.call('HDEL', KEYS[2], 'evicted')
if member[3] then
  -- As in ADOPT: a restart has reset the command statistics.
  redis.pcall('HINCRBY', KEYS[2], 'epoch', 0)
  local now = time[1] * 1000 + math.floor(time[2] / 1000)
  redis.call('HSET', KEYS[2], 'admitted', string.format('%.0f', now))
end
return { ARGV[#ARGV], 1 }
