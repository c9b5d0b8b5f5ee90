#!/usr/bin/env bash
# Counts the instructions of one call with callgrind, in the client or in the server, and fails if
# a call takes more than its budget.
#
#   scripts/instructions.sh
#
# The tasks send their requests together, on one thread with their router, so every round forms the
# same batches. Work that falls due by the clock makes some rounds dearer, so the count is that of the
# fifth cheapest of 41 rounds. The benchmark `lone` measures what ringlock's threads add.
#
# Each budget is at most 5 % above the count with Rust 1.100 and Redis 7.0 on x86-64.
#
# Builds the bench again below target/instructions: valgrind does not emulate the clock that
# rustix reads.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

command -v valgrind >/dev/null || install_package valgrind valgrind valgrind valgrind

# side, call, nodes, replicas, tasks, the most instructions of a call, further options
budgets=(
  "client acquire 1 1 1 33000"
  "client acquire 1 1 16 18850"
  "client acquire 1 1 512 15650"
  "client acquire 5 5 256 43900"
  "client scope 1 1 512 16600"
  "client extend 1 1 512 8190"
  "server acquire 1 1 256 19150"
  "server extend 1 1 256 14100"
  "server fenced 1 1 64 95500"
  "server acquire 1 1 1 59500"
  "server usual-lock 1 1 1 41200"
  "server permit 1 1 1 116100 --permits 10"
  "server permit 1 1 1 116100 --permits 100"
  "server usual-permit 1 1 1 76700"
)

export CARGO_TARGET_DIR=$PWD/target/instructions
export RUSTFLAGS="--cfg rustix_use_libc"
bench=$(cargo bench --package ringlock-bench --bench cost --no-run --message-format=json |
  sed -n 's/.*"name":"cost".*"executable":"\([^"]*\)".*/\1/p')

export COUNTS=$CARGO_TARGET_DIR/counts
# `counted FUNCTION COMMAND...` writes a total to $COUNTS at each call of the function.
counted=$CARGO_TARGET_DIR/counted
cat >"$counted" <<'SCRIPT'
#!/bin/sh
mark=$1 && shift
exec valgrind --quiet --tool=callgrind --callgrind-out-file="$COUNTS" --combine-dumps=yes \
  --dump-before="$mark" --toggle-collect=infoCommand --collect-atstart=yes "$@"
SCRIPT
cat >"$counted-server" <<SCRIPT
#!/bin/sh
exec "$counted" echoCommand redis-server "\$@" --hz 1
SCRIPT
chmod +x "$counted" "$counted-server"

rounds=41
rank=5

# count_round SIDE ARGUMENT...: the instructions of one round, from one run of the bench.
count_round() {
  local run=("$bench" --bench --fixed-batches --pairs $((rounds + 1)) "${@:2}")
  rm -f "$COUNTS"
  if [ "$1" = server ]; then
    RINGLOCK_REDIS_SERVER=$counted-server "${run[@]}" >/dev/null || return
  else
    "$counted" '*mark_round*' "${run[@]}" >/dev/null || return
  fi
  # The first total is the start-up.
  sed -n 's/^totals: //p' "$COUNTS" | sed -n "2,$((rounds + 1))p" | sort -n | sed -n "${rank}p"
}

result=0
for budget in "${budgets[@]}"; do
  read -r side call nodes replicas tasks most options <<<"$budget"
  read -ra options <<<"$options"
  round=$(count_round "$side" --call "$call" --nodes "$nodes" --replicas "$replicas" --tasks "$tasks" "${options[@]}")
  each=$((${round:-0} / tasks))
  printf '%s %-12s %s of %s nodes, %4s tasks: %6s instructions (of %s) %s\n' \
    "$side" "$call" "$replicas" "$nodes" "$tasks" "$each" "$most" "${options[*]}"
  [ "$each" -gt 0 ] && [ "$each" -le "$most" ] || result=1
done
exit "$result"
