-- PAST. KEYS: id, member. ARGV: incarnation, mark. Replies {mark, {highest epoch
-- served, milliseconds in quarantine}}: 0 for no epoch; -1 where it is not
-- quarantined, or it is not known since when.
-- WAITED has the expected nonce and a placeholder ('' for none) before the mark.
local member = redis.call('HMGET', KEYS[2], 'inc', 'epoch', 'past', 'since', 'served', 'nonce', 'excluded', 'excluded_at')
local is_waited = #ARGV == 4
local epoch = math.max(tonumber(member[2] or 0) or 0, tonumber(member[5] or member[3] or 0) or 0)
local since = (not is_waited or member[6] == ARGV[2]) and tonumber(member[4] or '')
local span = -1
-- `epoch` is there from ADOPT to QUARANTINE. A version that does not know
-- `since` leaves it there in ADOPT: it then says nothing.
if since and member[1] == ARGV[1] and not member[2] and not redis.call('GET', KEYS[1]) then
  local time = redis.call('TIME')
  local now = time[1] * 1000 + math.floor(time[2] / 1000)
  if is_waited and ARGV[3] ~= '' then
    since = member[7] == ARGV[3] and tonumber(member[8] or '')
    if not since then
      since = now
      -- Deletes nothing. A full server lets a script finish once it has run a write command.
      redis.call('HDEL', KEYS[2], '')
      redis.call('HSET', KEYS[2], 'excluded', ARGV[3], 'excluded_at', string.format('%.0f', now))
    end
  end
  span = math.max(0, now - since)
end
return { ARGV[#ARGV], { epoch, span } }
