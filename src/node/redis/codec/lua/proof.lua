-- Reads the record of the server's replicas, and replaces it by compare-and-set (Y4).
-- KEYS: id, member. ARGV: incarnation, expected record, new record ('' to keep it), '1' if the
-- change is a data loss.
-- Replies {record, milliseconds on the server's clock, 1 if the node has a nonce, 1 if it serves}.
local member = redis.call('HMGET', KEYS[2], 'proof', 'proof_at', 'nonce', 'inc')
local record, time = member[1] or '', redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if ARGV[3] ~= '' and record == ARGV[2] then
  -- As in ADOPT: lets the script finish on a full server.
  redis.call('HDEL', KEYS[2], '')
  if ARGV[4] == '1' then
    redis.call('DEL', KEYS[1])
    redis.call('HDEL', KEYS[2], 'inc')
  end
  record = ARGV[3]
  redis.call('HSET', KEYS[2], 'proof', record)
end
-- Gives the replicas of an idle server something to acknowledge, at most ten times a second.
local tenths = string.format('%.0f', math.floor(now / 100))
if member[3] and member[2] ~= tenths then redis.pcall('HSET', KEYS[2], 'proof_at', tenths) end
local is_serving = member[4] == ARGV[1] and redis.call('GET', KEYS[1])
return { record, now, member[3] and 1 or 0, is_serving and 1 or 0 }
