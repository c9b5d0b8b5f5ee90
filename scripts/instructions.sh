#!/usr/bin/env bash
# Counts the instructions of one call with callgrind, in the client or in the server, and fails if
# a call takes more than its budget. The counts are nearly the same on a busy machine.
#
#   scripts/instructions.sh
#
# Callgrind slows its program, so work that falls due by the clock counts several times too much.
# That shows in a client with one task. A server's count leaves INFO out for this reason, and its
# budgets are for Redis 7.0.
#
# Builds the bench again below target/instructions: valgrind does not emulate the clock that
# rustix reads.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

command -v valgrind >/dev/null || install_package valgrind valgrind valgrind valgrind

# side, call, nodes, replicas, tasks, the most instructions of a call
budgets=(
  "client acquire 1 1 1 28500"
  "client acquire 1 1 16 14900"
  "client acquire 1 1 512 11500"
  "client acquire 5 5 256 44500"
  "client scope 1 1 512 12500"
  "client extend 1 1 512 7500"
  "server extend 1 1 256 15000"
  "server fenced 1 1 64 96000"
)

export CARGO_TARGET_DIR=$PWD/target/instructions
export RUSTFLAGS="--cfg rustix_use_libc"
bench=$(cargo bench --package ringlock-bench --bench cost --no-run --message-format=json |
  sed -n 's/.*"name":"cost".*"executable":"\([^"]*\)".*/\1/p')

export CALLGRIND_LOG=$CARGO_TARGET_DIR/callgrind.log
counted_server=$CARGO_TARGET_DIR/counted-server
cat >"$counted_server" <<'SCRIPT'
#!/bin/sh
exec valgrind --tool=callgrind --callgrind-out-file=/dev/null --log-file="$CALLGRIND_LOG" \
  --toggle-collect=infoCommand --collect-atstart=yes redis-server "$@" --hz 1
SCRIPT
chmod +x "$counted_server"

# count SIDE ARGUMENT...: the instructions of one run of the bench.
count() {
  if [ "$1" = server ]; then
    RINGLOCK_REDIS_SERVER=$counted_server "$bench" --bench "${@:2}" >/dev/null || return
  else
    valgrind --tool=callgrind --callgrind-out-file=/dev/null --log-file="$CALLGRIND_LOG" \
      "$bench" --bench "${@:2}" >/dev/null || return
  fi
  sed -n 's/.*Collected : //p' "$CALLGRIND_LOG"
}

result=0
for budget in "${budgets[@]}"; do
  read -r side call nodes replicas tasks most <<<"$budget"
  run=("$side" --call "$call" --nodes "$nodes" --replicas "$replicas" --tasks "$tasks" --pairs)
  calls=$((2000 / tasks + 2))
  # A server's start-up varies more.
  [ "$side" = client ] || calls=$((2000 / tasks + 20))
  # The difference of two runs has no start-up in it.
  once=$(count "${run[@]}" "$calls")
  twice=$(count "${run[@]}" $((2 * calls)))
  each=$(((twice - once) / (tasks * calls)))
  printf '%s %-7s %s of %s nodes, %4s tasks: %6s instructions (of %s)\n' \
    "$side" "$call" "$replicas" "$nodes" "$tasks" "$each" "$most"
  [ "$each" -gt 0 ] && [ "$each" -le "$most" ] || result=1
done
exit "$result"
