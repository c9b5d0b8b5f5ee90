-- QUARANTINE: compare-and-set of the nonce; the node then serves nothing. It
-- remembers the highest epoch that it has served or accepted, the document of the latest view (its
-- own, or the one given), and since when it has been quarantined, under whatever nonces.
-- KEYS: id, member, counters. ARGV: expected nonce ('' for none), expected
-- view ('' for none), new nonce, incarnation, keys evicted before and history as a replica (each '' for none);
-- then nothing, or for SEAL the ballot that must be the last one promised ('' for any), or
-- the epoch and document of a view to store; mark. SEAL needs the stamp of that incarnation.
-- Replies {mark, answer}: 1; or, where it is not as expected, as STATUS does.
local member = redis.call('HMGET', KEYS[2], 'nonce', 'inc', 'epoch', 'past', 'since', 'doc', 'doc_epoch', 'promised', 'served', 'next', 'proof')
local nonce, serving = member[1] or '', redis.call('GET', KEYS[1]) or ''
local is_late_seal = #ARGV == 8 and (member[2] ~= ARGV[4] or ARGV[7] ~= '' and member[8] ~= ARGV[7])
if nonce ~= ARGV[1] or serving ~= ARGV[2] or is_late_seal then
  return { ARGV[#ARGV], { serving, nonce, member[2] or '' } }
end
local since = member[5]
-- `epoch` is there from ADOPT to QUARANTINE.
if not since or serving ~= '' or member[3] or member[2] ~= ARGV[4] then
  local time = redis.call('TIME')
  since = string.format('%.0f', time[1] * 1000 + math.floor(time[2] / 1000))
end
local accepted = tonumber(string.match(member[10] or '', '^%d+') or 0)
-- Up to 0.3.0, `past` could also cover a given view. `served` then has the value without that.
local past = math.max(accepted, tonumber(member[3] or 0) or 0, tonumber(member[9] or member[4] or 0) or 0)
local doc, doc_epoch = member[6], member[3] or member[7] or '0'
-- The document of a retired node does not list its nonce, and any given view replaces it.
local is_retired = doc and member[3] and not string.find(doc, '"' .. nonce .. '"', 1, true)
if #ARGV == 9 and (not doc or is_retired or tonumber(ARGV[7]) > (tonumber(doc_epoch) or 0)) then
  doc, doc_epoch = ARGV[8], ARGV[7]
end
if member[1] then
  -- As in ADOPT: these change nothing, and stop a user who could not write the new state.
  redis.call('HDEL', KEYS[2], '')
  redis.call('HSET', KEYS[2], 'nonce', nonce)
end
redis.call('DEL', KEYS[1], KEYS[2], KEYS[3])
redis.call('HSET', KEYS[2], 'nonce', ARGV[3], 'inc', ARGV[4], 'since', since)
if ARGV[5] ~= '' then redis.call('HSET', KEYS[2], 'evicted', ARGV[5]) end
if ARGV[6] ~= '' then redis.call('HSET', KEYS[2], 'history', ARGV[6]) end
-- The record of the replicas describes the server, whatever its nonce (Y4).
if member[11] then redis.call('HSET', KEYS[2], 'proof', member[11]) end
if doc then redis.call('HSET', KEYS[2], 'doc', doc, 'doc_epoch', doc_epoch) end
if past > 0 then redis.call('HSET', KEYS[2], 'past', string.format('%.0f', past)) end
return { ARGV[#ARGV], 1 }
