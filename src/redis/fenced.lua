-- Runs the commands of each resource unless a higher fence is stored for it. An error reply means that no
-- command has run.
--
-- KEYS: for each resource its fence key; then its commands' keys, unless the user's ACL keeps them from being
--       declared.
-- ARGV: a key in the hash slot of KEYS[1] that does not exist; what a migration of that slot refuses: "all",
--       "missing" keys, "" for nothing, or the whole "batch"; then groups of different resources with the same
--       settings.
-- A group: the number of its resources; the number of KEYS of each; the fence key's TTL in seconds, or 0; its
--       TTL if no data is left, or ""; the outlook; "multi" for a transaction, "pipeline", or "" for a pipeline
--       without checks; the class of each command; the number of parts of each command; then the resources.
-- The outlook: the commands leave "lasting" data; each of them "adds" data; one "ends" a key if it deletes it or
--       sets its expiry; or "".
-- A resource: its fence; its checks; the parts of its commands.
-- The checks: a second fence key, or ""; "ended" if the lease is known to have ended; "foreign" if an
--       undeclared key hashes to another slot; the number of those keys, and the keys.
-- A class is "r" (read), "w" (write), "m" (write that needs memory), "7" (write that is valid from
-- Redis 7.0 on), "?" (ask the server), or "k" (ask it for the command's keys too).
-- Replies with the commands' replies, then the numbers of those that are errors, then a map from the numbers of
-- a batch's refused resources to their errors. The map also shows the client's protocol. The errors are sent
-- as text: some clients would take a nested error for a refusal of the script, and send it again.
--
-- Every function below is created anew in each call, at half the cost of a command, and at more for each variable that it
-- captures. So the usual case has no functions, and those for rare cases are in their branches.

local KEYS, ARGV, redis_pcall, type, unpack = KEYS, ARGV, redis.pcall, type, unpack
local is_redis_6 = not redis.acl_check_cmd

-- A call without arguments only loads the script and checks the user's rights. It replies 0 if the
-- user is known to lack the right for MULTI.
if not ARGV[1] then return (is_redis_6 or redis.acl_check_cmd('MULTI')) and 1 or 0 end

-- Otherwise Redis 6.2 may be configured to refuse a write after TTL.
if is_redis_6 then redis.replicate_commands() end

local scratch_key, refused_in_migration, is_batch = ARGV[1], ARGV[2], ARGV[2] == 'batch'
local is_stable = refused_in_migration == '' or type(redis_pcall('EXISTS', KEYS[1], scratch_key)) == 'number'
if is_batch then
  -- A cluster client repeats only a call that is refused as a whole.
  if not is_stable then return { err = 'SENDALONE the hash slot of this fenced batch may be migrating' } end
  refused_in_migration = ''
end

-- Returns the error that the command `name` has outside a script, given the text that it has inside.
local function native_error(text, name)
  -- Redis 6.2 puts the script's line before its own errors, and some of them have no code.
  local dash, rest = text:match('^@user_script: %d+: (%-?)(.-)%s*$')
  if rest then text = dash == '-' and rest or 'ERR ' .. rest end
  if text:find('^ERR Wrong number of args calling') then
    text = "ERR wrong number of arguments for '" .. name:lower() .. "' command"
  elseif text:find('^ERR Unknown [%a ]*command called from') then
    text = "ERR unknown command '" .. name .. "'"
  end
  text = text:gsub('^ERR ACL failure in script:', 'NOPERM')
  return { err = text:gsub('^ERR The user executing the script', 'NOPERM this user') }
end

-- The nils reserve room. `answered` counts the commands of the resources that are done.
local replies, answered, failed, refused = { nil, nil, nil, nil }, 0, {}, {}
-- The error of a full server. It lasts for the whole call, because a script that has written gets no such error.
local out_of_memory

local at, last_key, resource = 3, 0, 0
while ARGV[at] do
  local count, key_count, ttl, empty_ttl = ARGV[at] + 0, ARGV[at + 1] + 0, ARGV[at + 2], ARGV[at + 3]
  local outlook, form, classes = ARGV[at + 4], ARGV[at + 5], ARGV[at + 6]
  local seconds, lengths, parts = ttl + 0, { nil, nil }, 0
  for number = 1, #classes do
    lengths[number] = ARGV[at + 6 + number] + 0
    parts = parts + lengths[number]
  end
  at = at + 7 + #classes

  -- Stores the fences of the group's usual resources, with as few commands as possible. Such a resource has a pipeline,
  -- one fence key and no undeclared keys. Its slot is not migrating, and neither the stored fence nor its expiry is
  -- higher. Any other resource, or an error, changes nothing here.
  --
  -- `states` says for each usual resource whether its fence key "expires", is "lasting", or is "new" and has no expiry yet.
  local states
  if form == '' and is_stable and not out_of_memory and not is_redis_6 then
    local first_key, width, lasting, size, stored = last_key + 1, 1 + parts, count > 1 and {}, 0, nil
    states = { nil }
    if count > 1 then
      local keys = {}
      for index = 1, count do keys[index] = KEYS[first_key + (index - 1) * key_count] end
      stored = redis_pcall('MGET', unpack(keys))
      stored = not stored.err and stored
    end
    for index = 1, count do
      local key, fence = KEYS[first_key + (index - 1) * key_count], ARGV[at + (index - 1) * width]
      local highest, state
      if stored then highest = stored[index] else highest = redis_pcall('GET', key) end
      -- Fences exceed 2^53, so they are compared as text. An error has no length.
      if highest and (#highest ~= #fence or highest > fence) then
        state = false
      elseif seconds == 0 or outlook == 'lasting' then
        state = 'lasting'
      elseif not highest then
        state = outlook == 'adds' and 'new' or 'expires'
      else
        local left = redis_pcall('TTL', key)
        state = left == -1 and 'lasting' or type(left) == 'number' and left <= seconds and 'expires'
      end
      if state == 'expires' then
        state = not redis_pcall('SET', key, fence, 'EX', ttl).err and state
      elseif state and not stored then
        state = not redis_pcall('SET', key, fence).err and state
      elseif state then
        lasting[size + 1], lasting[size + 2], size = key, fence, size + 2
      end
      states[index] = state
    end
    if size > 0 and redis_pcall('MSET', unpack(lasting)).err then states = nil end
  end

  for index = 1, count do
    local first_key, fence_at, checks_end = last_key + 1, at, form == '' and at or at + 4 + ARGV[at + 4]
    at, last_key, resource = checks_end + parts + 1, last_key + key_count, resource + 1
    local fence_key, fence, state = KEYS[first_key], ARGV[fence_at], states and states[index]
    local is_stored, expires, has_longer_ttl, second_key, store_fence = true, state ~= 'lasting', false, nil, nil

    -- Checks and stores the fence of any other resource. The result is the error that refuses all its commands.
    local refusal = not state and (function()
      local function error_of(reply)
        return type(reply) == 'table' and reply.err
      end

      local function call(name, ...)
        local reply = redis.pcall(name, ...)
        if type(reply) == 'table' and reply.err then return native_error(reply.err, name) end
        return reply
      end

      local function has_code(reply, code)
        return type(reply) == 'table' and reply.err and reply.err:sub(1, #code) == code
      end

      -- A Valkey replica runs the script for a READONLY connection, and refuses the fence key with ERR.
      -- Returns the error that makes a cluster client look for the primary in that case.
      local function redirect(reply)
        if not reply.err:find('non local key', 1, true) then return reply end
        return { err = 'READONLY a fenced write needs the primary of its slot' }
      end

      local is_transaction, other_key = form == 'multi', form ~= '' and ARGV[fence_at + 1] or ''
      local has_hidden_keys = checks_end > fence_at + 4
      local has_unknown_keys = classes:find('k', 1, true)

      local cluster_error
      if other_key ~= '' or refused_in_migration ~= '' or has_hidden_keys or has_unknown_keys then
        -- Returns true if Redis Cluster would refuse a command on the key: it is in another hash slot, or
        -- the slot is migrating and the key is not here. The second result is an error if the user may
        -- not ask. After a command with keys of two slots, Valkey 9.1 fails every later script, so there
        -- a key that `may_be_foreign` is tried alone, and passes if its slot is on this server.
        local function cluster_refuses(key, may_be_foreign)
          local is_alone = may_be_foreign and rawget(_G, 'server')
          local reply = call('EXISTS', is_alone and key or fence_key, key)
          if has_code(reply, 'NOPERM') then reply = call('GET', key) end
          return has_code(reply, 'ERR'), has_code(reply, 'NOPERM') and reply
        end

        -- Returns true in a cluster, and false outside one or if the user may not ask. Valkey answers
        -- KEYSLOT outside a cluster too, so there that answer counts only `if_in_doubt`.
        local function is_cluster(if_in_doubt)
          local reply = call('ASKING')
          if has_code(reply, 'NOPERM') then reply = call('CLUSTER', 'MYID') end
          if not has_code(reply, 'NOPERM') then return not error_of(reply) end
          return type(call('CLUSTER', 'KEYSLOT', fence_key)) == 'number' and (if_in_doubt or not rawget(_G, 'server'))
        end

        local migrating = { err = 'TRYAGAIN the hash slot of this fenced write is migrating' }
        local cross_slot = { err = "CROSSSLOT Keys in request don't hash to the same slot" }

        -- Returns an error if a cluster would refuse a key of the command in ARGV[first] to ARGV[last].
        local function check_unknown_keys(first, last)
          local keys = call('COMMAND', 'GETKEYS', unpack(ARGV, first, last))
          if has_code(keys, 'NOPERM') then
            return { err = keys.err .. ' (a fenced call needs +command to find the keys of ' .. ARGV[first] .. ')' }
          end
          -- Any other error is that of a command without keys, or of one that fails wherever it runs.
          local slot = call('CLUSTER', 'KEYSLOT', fence_key)
          for _, key in ipairs(keys) do
            if type(slot) == 'number' and call('CLUSTER', 'KEYSLOT', key) ~= slot then return cross_slot end
            if cluster_refuses(key, true) then return cluster_refuses(scratch_key) and migrating or cross_slot end
          end
        end

        -- Returns the error that refuses the call because of its keys, if any.
        local function check_keys()
          -- Outside a cluster, a script may use any key.
          local last = checks_end
          for number = 1, has_unknown_keys and is_cluster(true) and #lengths or 0 do
            local first = last + 1
            last = last + lengths[number]
            local refusal = classes:sub(number, number) == 'k' and check_unknown_keys(first, last)
            if refusal then return refusal end
          end
          local has_foreign_key = has_hidden_keys and ARGV[fence_at + 3] ~= ''
          -- An undeclared key may have yet to be imported, and would look absent. Only a command with
          -- two keys fails on the importing server.
          local reply = has_hidden_keys and call('EXISTS', fence_key, scratch_key)
          if error_of(reply) then return has_code(reply, 'NOPERM') and reply or migrating end
          if has_foreign_key and is_cluster(true) then return cross_slot end
          for at = fence_at + 5, checks_end do
            reply = is_redis_6 and is_transaction and call('EXISTS', ARGV[at])
            if has_code(reply, 'NOPERM') then return { err = 'EXECABORT ' .. reply.err } end
            if cluster_refuses(ARGV[at], has_foreign_key) then return cross_slot end
          end
          if refused_in_migration == '' then return end
          local is_migrating, denial = cluster_refuses(scratch_key)
          if denial and refused_in_migration == 'all' and is_cluster(true) then
            return denial
          end
          -- A key that the server found before the script may have expired since.
          for at = first_key, (is_migrating or denial) and last_key or 0 do
            if is_migrating and refused_in_migration == 'all' or cluster_refuses(KEYS[at]) then return migrating end
          end
        end

        if other_key ~= '' and not is_cluster() and not cluster_refuses(other_key, true) then
          second_key = other_key
        end
        cluster_error = check_keys()
      end

      -- The fence keys, each followed by its new TTL as text, or by a number of seconds that it keeps.
      local fence_keys = { fence_key, ttl, second_key, second_key and ttl }
      local has_fence = false
      for at = 1, second_key and 3 or 1, 2 do
        local highest = call('GET', fence_keys[at])
        if highest then
          if highest.err then return redirect(highest) end
          -- Fences exceed 2^53, so they are compared as text.
          if #highest > #fence or #highest == #fence and highest > fence then
            return { err = 'STALEFENCE ' .. fence .. ' is older than ' .. highest }
          end
          has_fence = true
          -- Another writer may rely on a longer TTL, so it is never shortened.
          local left = ttl ~= '0' and call('TTL', fence_keys[at])
          if left == -1 then
            fence_keys[at + 1] = '0'
          elseif type(left) == 'number' and left > seconds then
            fence_keys[at + 1], has_longer_ttl = left, true
          end
        end
      end
      if cluster_error then return cluster_error end
      -- O15: a later holder's fence may have expired, or been evicted.
      if not has_fence and form ~= '' and ARGV[fence_at + 2] ~= '' then
        return { err = 'STALEFENCE the lease of ' .. fence .. ' has ended, and no stored fence shows that it was the last' }
      end
      expires = fence_keys[2] ~= '0'

      -- Returns an error if the fence could not be stored. The first time, the keys still have their TTLs.
      function store_fence(is_first_time)
        for at = 1, #fence_keys, 2 do
          local key, ttl = fence_keys[at], fence_keys[at + 1]
          local reply = ttl == '0' and call('SET', key, fence)
            or is_first_time and type(ttl) == 'number' and call('SET', key, fence, 'KEEPTTL')
            or call('SET', key, fence, 'EX', ttl)
          if reply.err then return reply end
        end
      end

      local refusal = out_of_memory or store_fence(true)
      out_of_memory = refusal and has_code(refusal, 'OOM') and refusal
      if refusal and not out_of_memory then return redirect(refusal) end

      -- Commands that the server would refuse before running them. A script that has written may exceed
      -- maxmemory, so that limit is applied here too.
      if is_transaction or out_of_memory then
        local WRONG_ARITY, UNKNOWN = 'ERR Wrong number of args calling', 'ERR Unknown command called from'

        -- Returns the class of the command in ARGV[first] to ARGV[last], or the error that refuses it.
        local function look_up(first, last)
          local name = ARGV[first]
          local reply = call('COMMAND', 'INFO', name)
          if error_of(reply) then
            return { err = reply.err .. ' (a fenced call needs +command to check ' .. name .. ')' }
          end
          local info = reply[1]
          if info and info[10] and info[10][1] and last > first then
            name = name .. '|' .. ARGV[first + 1]
            info = call('COMMAND', 'INFO', name)[1]
          end
          if not info or ARGV[first]:find('|', 1, true) then return native_error(UNKNOWN, name) end
          local arity, parts = info[2], last - first + 1
          if arity > 0 and parts ~= arity or parts < -arity then return native_error(WRONG_ARITY, name) end
          local class = '?'
          for _, flag in ipairs(info[3]) do
            if flag.ok == 'noscript' then return { err = 'ERR ' .. name .. ' cannot run in a script' } end
            if flag.ok == 'denyoom' then class = 'm' end
          end
          return class
        end

        -- Redis 6.2 cannot check a user's rights, so a command is tried: a read as it is, and a write with
        -- the scratch key in place of every argument. Its real keys are declared, or were checked above.
        local function try(class, first, last)
          local name = ARGV[first]
          if class == 'r' then return call(unpack(ARGV, first, last)) end
          if class == '?' or class == 'k' or name:upper() == 'PUBLISH' then return end
          local arguments = { scratch_key }
          for index = 2, last - first do arguments[index] = scratch_key end
          local reply = call(name, unpack(arguments))
          -- This deletes the key, and needs no further right.
          call('SET', scratch_key, '', 'XX', 'PXAT', 1)
          return not has_code(reply, "NOPERM this user can't access") and reply
        end

        -- Returns the error with which the server would refuse a command before running it.
        local function rejection(class, first, last)
          local name, known_class = ARGV[first], class
          if class == '7' and is_redis_6 then return native_error(WRONG_ARITY, name) end
          if class == '?' or class == 'k' then class = look_up(first, last) end
          if error_of(class) then return class end
          if not is_redis_6 then
            -- The arity is right by now. Some servers crash here if it is not.
            local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(ARGV, first, last))
            if not is_known then return native_error(UNKNOWN, name) end
            if not is_allowed then
              return { err = "NOPERM this user may not run '" .. name:lower() .. "' with these arguments" }
            end
          elseif is_transaction then
            local reply = try(known_class, first, last)
            if has_code(reply, 'NOPERM') or has_code(reply, 'ERR unknown command') then return reply end
          end
          return class == 'm' and out_of_memory
        end

        local last, will_run = checks_end, false
        for number = 1, #lengths do
          local first = last + 1
          last = last + lengths[number]
          local rejected = rejection(classes:sub(number, number), first, last)
          if rejected and is_transaction then
            return { err = 'EXECABORT (Index ' .. number - 1 .. ', error: ' .. rejected.err .. ')' }
          end
          replies[answered + number], will_run = rejected or nil, will_run or not rejected
        end
        is_stored = will_run or not out_of_memory
        if out_of_memory and will_run then
          -- After a write that needs no memory, the server accepts the fence too.
          call('PERSIST', fence_key)
          refusal = store_fence()
          if refusal then return refusal end
        end
      end
    end)()

    -- Runs the resource's commands, which follow ARGV[checks_end].
    if not refusal then
      local data_left, had_lasting_data
      if is_stored and seconds > 0 and (expires or outlook == 'ends') then
        -- Returns "lasting" if a key of the resource has no expiry, and "none" if it has no key and one of the call's
        -- keys is missing. A key is the resource's if it has its name, or is the call's and contains that name.
        function data_left()
          local name = fence_key:match('^{(.*)}!f$') or fence_key:match('^(.*):!f')
          local own_left = redis_pcall('TTL', name)
          if own_left == -1 then return 'lasting' end
          local has_data, lacks_key = type(own_left) == 'number' and own_left >= 0, false
          for at = first_key + 1, last_key + math.max(checks_end - fence_at - 4, 0) do
            local key = at <= last_key and KEYS[at] or ARGV[fence_at + 4 + at - last_key]
            local from, to = key:find(name, 1, true)
            -- `job:70` is no key of `job:7`.
            local is_own = from and not (key:sub(from - 1, from - 1) .. key:sub(to + 1, to + 1)):find('%w')
            local left = key == name and own_left or (is_own or empty_ttl ~= '') and redis_pcall('TTL', key)
            if is_own and left == -1 then return 'lasting' end
            has_data, lacks_key = has_data or is_own and left ~= -2, lacks_key or left == -2
          end
          return lacks_key and not has_data and 'none'
        end
        had_lasting_data = not expires and data_left() == 'lasting'
      end

      local last = checks_end
      for number = 1, #lengths do
        local first, reply = last + 1, replies[answered + number]
        last = last + lengths[number]
        -- In Redis 6.2, INCRBYFLOAT can shrink the argument buffer of all scripts without updating its
        -- size, and a later, longer command crashes the server. SET with EX discards that buffer.
        if is_redis_6 and not reply and ARGV[first]:upper() == 'INCRBYFLOAT' then
          redis_pcall('SET', fence_key, fence, 'EX', 3600)
          store_fence()
        end
        reply = reply or redis_pcall(unpack(ARGV, first, last))
        local kind = type(reply)
        if kind == 'table' and not reply.ok or kind == 'number' and (reply <= -2 ^ 53 or reply >= 2 ^ 53) then
          -- Returns false if the value has an integer that Lua has rounded.
          local function is_exact(value)
            if type(value) == 'number' then return value > -2 ^ 53 and value < 2 ^ 53 end
            for index = 1, type(value) == 'table' and #value or 0 do
              if not is_exact(value[index]) then return false end
            end
            return true
          end

          local name = ARGV[first]:upper()
          if not is_exact(reply) then
            -- The result of an increment is read again, as text. The client converts it.
            local is_increment = name == 'INCR' or name == 'DECR' or name == 'INCRBY' or name == 'DECRBY'
            reply = is_increment and redis_pcall('GET', ARGV[first + 1])
              or name == 'HINCRBY' and redis_pcall('HGET', ARGV[first + 1], ARGV[first + 2])
            if type(reply) ~= 'string' then
              reply = { err = 'INEXACT ' .. name .. ' has run, but a script cannot return its reply: it has an integer of 2^53 or more' }
            end
          end
          if reply.err then
            -- Valkey moves no key between databases while the slot migrates. Outside a script it says
            -- TRYAGAIN. With further commands, the check above has refused the call.
            if number == 1 and (name == 'MOVE' or name == 'COPY') and reply.err:find('non local key', 1, true) then
              refusal = { err = 'TRYAGAIN the hash slot of this fenced write is migrating' }
              break
            end
            reply, failed[#failed + 1] = native_error(reply.err, ARGV[first]).err, answered + number
          end
        end
        replies[answered + number] = reply
      end

      -- A `volatile-*` policy evicts only keys that expire, so the fence must not expire while its data does
      -- not. A call that leaves no such data gives the fence an expiry again.
      if data_left and (expires or had_lasting_data) and not refusal then
        local data = data_left()
        local is_empty = data == 'none' and empty_ttl ~= '' and not has_longer_ttl
        local is_wrong = is_empty or (data == 'lasting') == (expires and state ~= 'new')
        for at = 1, is_wrong and (second_key and 2 or 1) or 0 do
          local key = at == 1 and fence_key or second_key
          if data == 'lasting' then
            redis_pcall('SET', key, fence, 'XX')
          else
            redis_pcall('SET', key, fence, 'XX', 'EX', is_empty and empty_ttl or ttl)
          end
        end
      end
    end

    if refusal then
      if not is_batch then return refusal end
      refused[resource] = refusal.err
      for number = 1, #classes do replies[answered + number] = false end
    end
    answered = answered + #classes
  end
end

replies[answered + 1], replies[answered + 2] = failed, { map = refused }
return replies
