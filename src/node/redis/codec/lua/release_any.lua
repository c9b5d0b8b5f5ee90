-- RELEASE of every permit of a semaphore that a token holds.
-- KEYS: what the names of the permits begin with. ARGV: the token, how many permits there
-- may be, mark. Replies {mark, answer}: 1 deleted, 0 nothing there.
local names, ours = {}, {}
-- Appending a digit is several times faster than formatting a number.
local digits = { [0] = '0', '1', '2', '3', '4', '5', '6', '7', '8', '9' }
for n = 0, tonumber(ARGV[2]) - 1 do
  names[n + 1] = (n < 10 and KEYS[1] or names[(n - n % 10) / 10 + 1]) .. digits[n % 10]
end
for at, holder in ipairs(redis.call('MGET', unpack(names))) do
  if holder == ARGV[1] then ours[#ours + 1] = names[at] end
end
if #ours > 0 then redis.call('DEL', unpack(ours)) end
return { ARGV[#ARGV], #ours > 0 and 1 or 0 }
