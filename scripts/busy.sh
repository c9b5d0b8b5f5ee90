#!/usr/bin/env bash
# The tests on a busy machine: scripts/test.sh beside eight loops that never wait.
#
#   scripts/busy.sh [RUNS [COPIES]]    10 runs in a row, and 1 copy at a time, by default
#
# Prints a line for each run, whose output is in target/busy/. Exit code 0: all were green.
set -euo pipefail
cd "$(dirname "$0")/.."
runs=${1:-10} copies=${2:-1}

scripts/test.sh build
mkdir -p target/busy
for _ in {1..8}; do
  # Each ends with this script, however that ends.
  while kill -0 $$ 2>/dev/null; do :; done &
done

result=0
for run in $(seq "$runs"); do
  SECONDS=0 pids=()
  for copy in $(seq "$copies"); do
    scripts/test.sh >"target/busy/$run-$copy.log" 2>&1 &
    pids[copy]=$!
  done
  for copy in $(seq "$copies"); do
    if wait "${pids[copy]}"; then verdict=green; else verdict=FAILED result=1; fi
    echo "run $run, copy $copy: $verdict after $SECONDS s"
  done
done
exit "$result"
