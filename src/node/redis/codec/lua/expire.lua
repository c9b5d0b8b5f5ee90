-- EXPIRE: a release that takes effect later. Follows readers.lua.
-- KEYS: the lock key. ARGV: the token, the milliseconds, mark.
-- Replies {mark, answer}: 1 done, 0 nothing there, -1 another holder's.
local key, token, mark = KEYS[1], ARGV[1], ARGV[3]
local is_lock, holder = open(key)
if holder then return { mark, holder == token and call('PEXPIRE', key, ARGV[2]) or -1 } end
if not is_lock or not call('ZSCORE', key, token) then return { mark, 0 } end
call('ZADD', key, text(now() + ARGV[2]), token)
call('PEXPIREAT', key, text(last(key)))
return { mark, 1 }
