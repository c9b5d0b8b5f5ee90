-- An identity check whose result the server's clients share (C17).
-- KEYS: the shared result. ARGV: how many milliseconds a result is kept.
-- Replies the lines of INFO that a check compares.

-- A result with more time left was stored before the clock was set back, or by another version.
local left = redis.call('PTTL', KEYS[1])
if left > 0 and left <= tonumber(ARGV[1]) then return redis.call('GET', KEYS[1]) end

-- Otherwise Redis 6.2 may be configured to refuse a write after INFO.
if not redis.acl_check_cmd then redis.replicate_commands() end
-- The result describes this server only, so replicas and the append-only file do not get it.
redis.set_repl(redis.REPL_NONE)
-- The result's life begins before INFO is read.
local time = redis.call('TIME')
local expiry = time[1] * 1000 + math.floor(time[2] / 1000) + ARGV[1]

local lines = {}
local function copy_fields(section, ...)
  local info = redis.call('INFO', section)
  for _, field in ipairs({ ... }) do
    local at = info:find('\n' .. field .. ':', 1, true)
    lines[#lines + 1] = at and info:match('^%S+', at + 1)
  end
end
copy_fields('replication', 'role', 'master_replid')
copy_fields('stats', 'evicted_keys')
copy_fields('memory', 'maxmemory', 'maxmemory_policy')

local result = table.concat(lines, '\n')
redis.call('SET', KEYS[1], result, 'PXAT', string.format('%.0f', expiry))
return result
