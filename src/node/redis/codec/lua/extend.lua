-- EXTEND for a batch of distinct keys.
-- KEYS: id, counters, then the lock keys.
-- ARGV: the view; the terms; each lock key's token; the distinct slots; the distinct ttls; mark.
-- An argument costs the server a tenth of a renewal, so the terms are packed into one: the number
-- of slots and the highest floor; then for each lock key the numbers of its slot and its ttl, 1 to
-- heal, and its floor.
-- Replies {mark, answer}: the view served ('' for none) where it is another; a count if all keys
-- were kept with that count; else a list, for each key its count if kept, {'made', count}, {'lost'},
-- {'lost', remaining ttl, holder}, or the name of an error.
local KEYS, ARGV, call = KEYS, ARGV, redis.call

local serving = call('GET', KEYS[1]) or ''
if serving ~= ARGV[1] then return { ARGV[#ARGV], serving } end

local terms, last_key = ARGV[2], #KEYS
local slots, highest_floor, at = struct.unpack('<Hd', terms)
local counts = call('HMGET', KEYS[2], unpack(ARGV, last_key + 1, last_key + slots))
for slot = 1, slots do counts[slot] = tonumber(counts[slot] or 0) end
local holders = call('MGET', unpack(KEYS, 3))

-- Both came with Redis 7.0.
local has_pexpire_gt = redis.acl_check_cmd

-- The usual batch has one slot and one ttl, and raises no counter. Keys before `first` are done.
local first = 3
if has_pexpire_gt and #ARGV == last_key + 3 and highest_floor <= counts[1] then
  local ttl = ARGV[last_key + 2]
  while holders[first - 2] == ARGV[first] and call('PEXPIRE', KEYS[first], ttl, 'GT') == 1 do
    first = first + 1
  end
  if first > last_key then return { ARGV[#ARGV], counts[1] } end
end

local replies, unpack_terms = {}, struct.unpack
for i = 3, last_key do
  local key, holder = KEYS[i], holders[i - 2]
  local slot, ttl, heals, floor, refusal
  slot, ttl, heals, floor, at = unpack_terms('<HHBd', terms, at)
  ttl = ARGV[last_key + slots + ttl]

  if holder == ARGV[i] then
    -- N6: never shorten the entry. PTTL is negative if it has lost its expiry.
    -- N4: always write, so that an old primary that rejects writes extends nothing.
    if i >= first and not (has_pexpire_gt and call('PEXPIRE', key, ttl, 'GT') == 1) then
      local left = call('PTTL', key)
      call('PEXPIRE', key, left < tonumber(ttl) and ttl or string.format('%.0f', left))
    end
  elseif holder then
    refusal = { 'lost', call('PTTL', key), holder }
  elseif call('PTTL', key) ~= -2 then
    -- MGET reports a value that is not a string as missing.
    refusal = 'WRONGTYPE'
  elseif heals == 1 then
    call('SET', key, ARGV[i], 'PX', ttl)
  else
    refusal = { 'lost' }
  end

  if not refusal and floor > counts[slot] then
    -- Not tostring: it would write large counts with an exponent.
    call('HSET', KEYS[2], ARGV[last_key + slot], string.format('%.0f', floor))
    counts[slot] = floor
  end
  replies[i - 2] = refusal or holder and counts[slot] or { 'made', counts[slot] }
end
return { ARGV[#ARGV], replies }
