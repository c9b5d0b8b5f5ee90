-- ACQUIRE_ANY: permits of a semaphore, for a batch of semaphores.
-- KEYS: id, counters, then for each request what the names of its permits begin with.
-- The script names them itself: their numbers follow, from 0.
-- ARGV: the view, then token, ttl, slot, floor, number of permits, the first to try, how
-- many may be tried, and how many to take for each request; mark.
-- Replies {mark, answer}: the view served ('' for none) where it is another; else a
-- list, for each request {count, number, …} if granted; else {a 1 for each permit that
-- is free and a 0 for each other one, remaining ttl of the first to end, a holder}.
local call = redis.call
local serving = call('GET', KEYS[1]) or ''
if serving ~= ARGV[1] then return { ARGV[#ARGV], serving } end

-- How many permits a request for one tries before the whole semaphore is read.
local PROBES = 4

-- Reads a semaphore, once for all its requests.
local function read(prefix, limit)
  local digits, names = { [0] = '0', '1', '2', '3', '4', '5', '6', '7', '8', '9' }, {}
  -- Appending a digit is several times faster than formatting a number.
  for n = 0, limit - 1 do
    names[n + 1] = (n < 10 and prefix or names[(n - n % 10) / 10 + 1]) .. digits[n % 10]
  end
  return { names = names, held = call('MGET', unpack(names)), ttls = {} }
end

-- Takes `weight` free permits or none, and returns their numbers.
local function take(semaphore, token, ttl, first, tries, weight)
  local held, chosen = semaphore.held, {}
  for n = first, first + tries - 1 do
    if not held[n % #held + 1] then chosen[#chosen + 1] = n % #held end
    if #chosen == weight then
      table.sort(chosen)
      for _, number in ipairs(chosen) do
        call('SET', semaphore.names[number + 1], token, 'PX', ttl)
        held[number + 1] = token
      end
      semaphore.state = nil
      return chosen
    end
  end
end

local function refusal(semaphore, first)
  local held, ttls = semaphore.held, semaphore.ttls
  if not semaphore.state then
    local state, left = {}, -1
    for at = 1, #held do
      state[at] = held[at] and '0' or '1'
      if held[at] then
        ttls[at] = ttls[at] or call('PTTL', semaphore.names[at])
        if ttls[at] >= 0 and (left < 0 or ttls[at] < left) then left = ttls[at] end
      end
    end
    semaphore.state, semaphore.left = table.concat(state), left
  end
  for n = first, first + #held - 1 do
    local holder = held[n % #held + 1]
    if holder then return { semaphore.state, semaphore.left, holder } end
  end
  return { semaphore.state, semaphore.left, '' }
end

local replies, semaphores = {}, {}
for i = 3, #KEYS do
  local prefix, at = KEYS[i], (i - 3) * 8 + 2
  local token, ttl, slot, floor = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3]
  local limit, first = ARGV[at + 4] + 0, ARGV[at + 5] + 0
  local tries, weight = ARGV[at + 6] + 0, ARGV[at + 7] + 0
  local count = call('HINCRBY', KEYS[2], slot, '1')
  if count < floor + 0 then
    count = floor + 0
    call('HSET', KEYS[2], slot, floor)
  end

  local semaphore, reply = semaphores[prefix], nil
  if not semaphore and weight == 1 then
    for n = first, first + math.min(tries, PROBES) - 1 do
      if call('SET', prefix .. n % limit, token, 'NX', 'PX', ttl) then
        reply = { count, n % limit }
        break
      end
    end
  end
  if not reply then
    if not semaphore or #semaphore.held ~= limit then semaphore = read(prefix, limit) end
    semaphores[prefix] = semaphore
    local numbers = take(semaphore, token, ttl, first, tries, weight)
    reply = numbers and { count, unpack(numbers) } or refusal(semaphore, first)
  end
  replies[i - 2] = reply
end
return { ARGV[#ARGV], replies }
