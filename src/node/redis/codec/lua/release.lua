-- RELEASE for a batch of distinct keys: one MGET, and one DEL of the keys that hold their token.
-- KEYS: the lock keys. ARGV: their tokens; mark.
-- Replies the mark alone if all were deleted, which is the usual case and cheaper than a list.
-- Else {mark, list}: 1 deleted, 0 nothing there, -1 another holder's.

-- A single key needs no tables, which saves a third of the time.
if #ARGV == 2 and redis.pcall('GET', KEYS[1]) == ARGV[1] then
  redis.call('DEL', KEYS[1])
  return ARGV[2]
end

local held = redis.call('MGET', unpack(KEYS))
local ours = {}
for i = 1, #KEYS do
  if held[i] == ARGV[i] then ours[#ours + 1] = KEYS[i] end
end
if #ours > 0 then redis.call('DEL', unpack(ours)) end
if #ours == #KEYS then return ARGV[#ARGV] end

local replies = {}
for i = 1, #KEYS do
  replies[i] = held[i] == ARGV[i] and 1 or held[i] and -1 or 0
end
return { ARGV[#ARGV], replies }
