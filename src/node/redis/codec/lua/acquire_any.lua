-- ACQUIRE_ANY: permits of a semaphore, for a batch of semaphores.
-- KEYS: id, counters, then for each request what the names of its permits begin with.
-- The script names them itself: their numbers follow, from 0.
-- ARGV: the view, then token, ttl, slot, floor, number of permits, the first to try, how
-- many may be tried, and how many to take for each request; mark.
-- Replies {mark, answer}: the view served ('' for none) where it is another; else a
-- list, for each request {count, number, …} if granted; else {a 1 for each permit that
-- is free and a 0 for each other one, remaining ttl of the first to end, a holder}.
local serving = redis.call('GET', KEYS[1]) or ''
if serving ~= ARGV[1] then return { ARGV[#ARGV], serving } end

local digits = { [0] = '0', '1', '2', '3', '4', '5', '6', '7', '8', '9' }

-- Reads a semaphore, once for all its requests.
local function read(prefix, limit)
  local names, free, holders = {}, 0, {}
  -- Appending a digit is several times faster than formatting a number.
  for n = 0, limit - 1 do
    names[n + 1] = (n < 10 and prefix or names[(n - n % 10) / 10 + 1]) .. digits[n % 10]
  end
  local held = redis.call('MGET', unpack(names))
  for at = 1, limit do
    if held[at] then holders[held[at]] = true else free = free + 1 end
  end
  return { names = names, held = held, free = free, holders = holders, ttls = {} }
end

-- Adds the permits whose value is `wanted` to `chosen`, up to `weight`.
local function choose(chosen, held, wanted, first, tries, weight)
  local limit = #held
  for n = first, first + math.min(tries, limit) - 1 do
    if #chosen == weight then return end
    if held[n % limit + 1] == wanted then chosen[#chosen + 1] = n % limit + 1 end
  end
end

local function take(semaphore, chosen, token, ttl)
  local names, held = semaphore.names, semaphore.held
  table.sort(chosen)
  for _, at in ipairs(chosen) do
    if not held[at] then
      redis.call('SET', names[at], token, 'PX', ttl)
      held[at], semaphore.free = token, semaphore.free - 1
    elseif redis.call('PTTL', names[at]) < tonumber(ttl) then
      redis.call('PEXPIRE', names[at], ttl)
    end
    semaphore.ttls[at] = nil
  end
  semaphore.holders[token], semaphore.summary = true, nil
end

-- Returns the free permits, and the remaining ttl of the first one of another token to end.
local function summarize(semaphore, token)
  local held, ttls, state, left = semaphore.held, semaphore.ttls, {}, -1
  for at = 1, #held do
    state[at] = held[at] and '0' or '1'
    if held[at] and held[at] ~= token then
      ttls[at] = ttls[at] or redis.call('PTTL', semaphore.names[at])
      if ttls[at] >= 0 and (left < 0 or ttls[at] < left) then left = ttls[at] end
    end
  end
  return { table.concat(state), left }
end

local function refusal(semaphore, token, first)
  -- All tokens that hold nothing get the same summary.
  semaphore.summary = semaphore.summary or summarize(semaphore)
  local summary = semaphore.holders[token] and summarize(semaphore, token) or semaphore.summary
  local held = semaphore.held
  for n = first, first + #held - 1 do
    local holder = held[n % #held + 1]
    if holder and holder ~= token then return { summary[1], summary[2], holder } end
  end
  return { summary[1], summary[2], '' }
end

local replies, semaphores = {}, {}
for i = 3, #KEYS do
  local at = (i - 3) * 8 + 2
  local token, ttl, slot, floor = ARGV[at], ARGV[at + 1], ARGV[at + 2], tonumber(ARGV[at + 3])
  local limit, first = tonumber(ARGV[at + 4]), tonumber(ARGV[at + 5])
  local tries, weight = tonumber(ARGV[at + 6]), tonumber(ARGV[at + 7])
  local count = math.max(tonumber(redis.call('HGET', KEYS[2], slot) or 0) + 1, floor)
  -- Not tostring: it would write large counts with an exponent.
  redis.call('HSET', KEYS[2], slot, string.format('%.0f', count))

  local semaphore = semaphores[KEYS[i]]
  if not semaphore or #semaphore.held ~= limit then semaphore = read(KEYS[i], limit) end
  semaphores[KEYS[i]] = semaphore
  -- What the token has already goes first: a request that arrives twice takes no more.
  local chosen = {}
  if semaphore.holders[token] then choose(chosen, semaphore.held, token, first, tries, weight) end
  if #chosen + semaphore.free >= weight then choose(chosen, semaphore.held, false, first, tries, weight) end

  if #chosen < weight then
    replies[#replies + 1] = refusal(semaphore, token, first)
  else
    take(semaphore, chosen, token, ttl)
    local reply = { count }
    for _, number in ipairs(chosen) do reply[#reply + 1] = number - 1 end
    replies[#replies + 1] = reply
  end
end
return { ARGV[#ARGV], replies }
