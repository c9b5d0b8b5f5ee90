-- Removes absent keys from the server's tracking table, which only a write does.
-- No other client can see a key in between, and one that exists is left alone.
for _, key in ipairs(KEYS) do
  if redis.call('SET', key, '', 'NX', 'PX', 1) then redis.call('DEL', key) end
end
return 0
