-- KEYS: the highest fence, then what the commands touch.
-- ARGV: a fence, its expiry in seconds; for each command the index of its last part, its parts.

-- Redis 6.2 puts the script's line before an error of its own, which may lack its code.
local function plain(answer)
  if type(answer) ~= 'table' or not answer.err then return answer end
  local dash, text = answer.err:match('^@user_script: %d+: (%-?)(.-)%s*$')
  return text and redis.error_reply(dash == '-' and text or 'ERR ' .. text) or answer
end

local highest, fence = redis.pcall('GET', KEYS[1]), ARGV[1]
if highest then
  if highest.err then return plain(highest) end
  if #highest > #fence or #highest == #fence and highest > fence then
    return redis.error_reply('STALEFENCE ' .. fence .. ' is older than ' .. highest)
  end
end
local kept = redis.pcall('SET', KEYS[1], fence, 'EX', ARGV[2])
if kept.err then return plain(kept) end

-- Numbers of Lua are exact below it.
local LIMIT = 2 ^ 53
local function is_exact(answer)
  if type(answer) == 'number' then return answer > -LIMIT and answer < LIMIT end
  if type(answer) == 'table' then
    for _, part in ipairs(answer) do
      if not is_exact(part) then return false end
    end
  end
  return true
end

local READ = { INCR = 'GET', DECR = 'GET', INCRBY = 'GET', DECRBY = 'GET', HINCRBY = 'HGET' }
local function run(first, last)
  local answer = redis.pcall(unpack(ARGV, first, last))
  if not is_exact(answer) then
    local name = ARGV[first]:upper()
    local read = READ[name]
    answer = read and redis.pcall(read, unpack(ARGV, first + 1, last - (name:find('BY') and 1 or 0)))
    if type(answer) ~= 'string' then
      return redis.error_reply('INEXACT ' .. name .. ' is done, but a script cannot return its answer: it has a number beyond 2^53')
    end
  end
  return plain(answer)
end

local answers, at = {}, 3
while ARGV[at] do
  local last = tonumber(ARGV[at])
  answers[#answers + 1] = run(at + 1, last)
  at = last + 1
end
return answers
