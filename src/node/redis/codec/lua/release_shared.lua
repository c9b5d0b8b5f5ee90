-- RELEASE by readers, for a batch of distinct keys. Follows readers.lua.
-- KEYS: the lock keys. ARGV: their tokens; mark.
-- Replies the mark alone if all were released. Else {mark, list}: 1 released, 0 nothing there,
-- -1 another holder's.
--
-- A bare ZREM would leave the set with the expiry of the reader that has left. If the others
-- then died, the key would refuse writers although nobody holds it.
local function leave(key, token)
  local is_lock, holder = open(key)
  return is_lock and remove(key, holder, token) or 0
end

local try, failed = redis.pcall, nil
for i = 1, #KEYS do
  local key = KEYS[i]
  -- A set expires with its last member, so an only member is live and leaves nothing to update.
  local reply = try('ZCARD', key) == 1 and call('ZREM', key, ARGV[i]) or leave(key, ARGV[i])
  if reply ~= 1 then
    failed = failed or {}
    failed[i] = reply
  end
end
if not failed then return ARGV[#ARGV] end
for i = 1, #KEYS do failed[i] = failed[i] or 1 end
return { ARGV[#ARGV], failed }
