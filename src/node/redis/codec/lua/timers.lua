-- TIMERS. proto/src/node/timer_table.rs is its specification.
-- KEYS: id, member. ARGV: view, incarnation, names to start, prefixes to stop (both separated by
-- spaces), mark. Replies {mark, {1 if the server accepts writes, its time in milliseconds, the
-- timers as stored}}. The timers are '' unless the node serves that view.
local MAX_AGE, MAX_TIMERS = 24 * 3600 * 1000, 1024
local serving = redis.call('GET', KEYS[1])
-- Changes nothing, but a server refuses it as it would refuse a lock.
local probe = redis.pcall('SET', KEYS[1], '', serving and 'NX' or 'XX')
local accepts_writes = type(probe) == 'table' and probe.err and 0 or 1
local member = redis.call('HMGET', KEYS[2], 'inc', 'timers')
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if serving ~= ARGV[1] or member[1] ~= ARGV[2] then return { ARGV[#ARGV], { accepts_writes, now, '' } } end

local header, stored = ARGV[2] .. '\n', member[2] or ''
if stored:sub(1, #header) ~= header then stored = header end
local is_named, is_running, lines = {}, {}, {}
for name in ARGV[3]:gmatch('%S+') do is_named[name] = true end
for started, name in stored:sub(#header + 1):gmatch('(%d+) (%S+)') do
  local is_kept = ARGV[3] == '' or is_named[name] or now < started + MAX_AGE
  for prefix in ARGV[4]:gmatch('%S+') do is_kept = is_kept and name:sub(1, #prefix) ~= prefix end
  if is_kept then
    lines[#lines + 1], is_running[name] = started .. ' ' .. name, true
  end
end
for name in ARGV[3]:gmatch('%S+') do
  if not is_running[name] then
    lines[#lines + 1], is_running[name] = string.format('%.0f %s', now, name), true
  end
end
local text = header .. table.concat(lines, '\n', math.max(1, #lines - MAX_TIMERS + 1))
if text ~= stored then
  -- As in ADOPT: lets the script finish on a full server. Any other refusal leaves the timers alone.
  redis.pcall('HDEL', KEYS[2], '')
  if type(redis.pcall('HSET', KEYS[2], 'timers', text)) == 'number' then stored = text end
end
return { ARGV[#ARGV], { accepts_writes, now, stored } }
