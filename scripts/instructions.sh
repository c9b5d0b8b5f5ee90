#!/usr/bin/env bash
# Counts the instructions of one call with callgrind, in the client or in the server, and fails if
# a call takes more than its budget. Use an idle machine.
#
#   scripts/instructions.sh
#
# A client's count differs with the machine, its load and the batches that form, so its budget is a
# percentage of what the last release takes in the same run.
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

release=6f7c8db8

# side, call, nodes, replicas, tasks, the most instructions of a call
budgets=(
  "client acquire 1 1 1 105%"
  "client acquire 1 1 16 105%"
  "client acquire 1 1 512 105%"
  "client acquire 5 5 256 105%"
  "client scope 1 1 512 105%"
  "client extend 1 1 512 105%"
  "server extend 1 1 256 15000"
  "server fenced 1 1 64 96000"
)

export CARGO_TARGET_DIR=$PWD/target/instructions
export RUSTFLAGS="--cfg rustix_use_libc"
build() {
  cargo bench --package ringlock-bench --bench cost --no-run --message-format=json "$@" |
    sed -n 's/.*"name":"cost".*"executable":"\([^"]*\)".*/\1/p'
}
sources=$CARGO_TARGET_DIR/$release
mkdir -p "$sources"
git archive "$release" | tar -x -C "$sources"
earlier=$(build --manifest-path "$sources/Cargo.toml" --target-dir "$sources/target")
latest=$(build)

export CALLGRIND_LOG=$CARGO_TARGET_DIR/callgrind.log
counted_server=$CARGO_TARGET_DIR/counted-server
cat >"$counted_server" <<'SCRIPT'
#!/bin/sh
exec valgrind --tool=callgrind --callgrind-out-file=/dev/null --log-file="$CALLGRIND_LOG" \
  --toggle-collect=infoCommand --collect-atstart=yes redis-server "$@" --hz 1
SCRIPT
# A server at full speed would answer each request of the slowed client before the next is made, so
# that batches would form only by chance. These share the client's core, and run when it waits.
yielding_server=$CARGO_TARGET_DIR/yielding-server
cat >"$yielding_server" <<'SCRIPT'
#!/bin/sh
exec chrt --idle 0 redis-server "$@"
SCRIPT
chmod +x "$counted_server" "$yielding_server"
core=$(sed -n 's/^Cpus_allowed_list:\s*\([0-9]*\).*/\1/p' /proc/self/status)

# count SIDE ARGUMENT...: the instructions of one run of the bench.
count() {
  if [ "$1" = server ]; then
    RINGLOCK_REDIS_SERVER=$counted_server "$bench" --bench "${@:2}" >/dev/null || return
  else
    RINGLOCK_REDIS_SERVER=$yielding_server taskset --cpu-list "$core" chrt --batch 0 \
      valgrind --tool=callgrind --callgrind-out-file=/dev/null --log-file="$CALLGRIND_LOG" \
      "$bench" --bench "${@:2}" >/dev/null || return
  fi
  sed -n 's/.*Collected : //p' "$CALLGRIND_LOG"
}

# per_call BENCH: the instructions of one call in the current row.
per_call() {
  local bench=$1 once twice
  # The difference of two runs has no start-up in it.
  once=$(count "${run[@]}" "$calls") && twice=$(count "${run[@]}" $((2 * calls))) &&
    echo $(((twice - once) / (tasks * calls)))
}

result=0
for budget in "${budgets[@]}"; do
  read -r side call nodes replicas tasks most <<<"$budget"
  run=("$side" --call "$call" --nodes "$nodes" --replicas "$replicas" --tasks "$tasks" --pairs)
  # Enough calls to outweigh the variation of the start-up.
  calls=$((2000 / tasks + 20))
  each=$(per_call "$latest")
  if [[ $most == *% ]]; then
    before=$(per_call "$earlier")
    most=$((before * ${most%\%} / 100))
  fi
  printf '%s %-7s %s of %s nodes, %4s tasks: %6s instructions (of %s)\n' \
    "$side" "$call" "$replicas" "$nodes" "$tasks" "$each" "$most"
  [ "$each" -gt 0 ] && [ "$each" -le "$most" ] || result=1
done
exit "$result"
