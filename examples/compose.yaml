# Five servers for a first try, with ringlock.toml in this directory.
#
#   docker compose -f examples/compose.yaml up -d --wait
#
# They keep nothing on disk: one that restarts has lost its data, which ringlock
# notices. Nothing but the loopback reaches them.
name: ringlock

x-server: &server
  image: redis:7
  command: ["redis-server", "--save", "", "--maxmemory-policy", "noeviction"]
  healthcheck:
    test: ["CMD", "redis-cli", "ping"]
    interval: 1s

services:
  redis-1:
    <<: *server
    ports: ["127.0.0.1:7001:6379"]
  redis-2:
    <<: *server
    ports: ["127.0.0.1:7002:6379"]
  redis-3:
    <<: *server
    ports: ["127.0.0.1:7003:6379"]
  redis-4:
    <<: *server
    ports: ["127.0.0.1:7004:6379"]
  redis-5:
    <<: *server
    ports: ["127.0.0.1:7005:6379"]
