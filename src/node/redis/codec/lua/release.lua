-- RELEASE for a batch of distinct keys: one MGET, and one DEL of the keys that hold their token.
-- KEYS: the lock keys. ARGV: their tokens; mark.
-- Replies the mark alone if all were deleted, which is the usual case and cheaper than a list.
-- Else {mark, list}: 1 deleted, 0 nothing there, -1 another holder's.

-- A single key needs no tables, which saves a third of the time.
if #ARGV == 2 and redis.pcall('GET', KEYS[1]) == ARGV[1] then
  redis.call('DEL', KEYS[1])
  return ARGV[2]
end

-- Locals, because each use of a global is a table lookup.
local keys, tokens = KEYS, ARGV
local count, mark = #keys, tokens[#tokens]
local held = redis.call('MGET', unpack(keys))
local all_ours = true
for i = 1, count do
  if held[i] ~= tokens[i] then all_ours = false break end
end
if all_ours then
  redis.call('DEL', unpack(keys))
  return mark
end

local ours, replies = {}, {}
for i = 1, count do
  replies[i] = held[i] == tokens[i] and 1 or held[i] and -1 or 0
  if replies[i] == 1 then ours[#ours + 1] = keys[i] end
end
if #ours > 0 then redis.call('DEL', unpack(ours)) end
return { mark, replies }
