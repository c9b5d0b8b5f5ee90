#!/usr/bin/env bash
# The protocol's model within wider bounds than the tests': every interleaving.
#
#   scripts/model.sh          all scenarios, wide ones too, and all mutants
#   scripts/model.sh NAME     those whose name has NAME in it
#
# Prints a row per scenario (bounds, unique states, seconds) and per mutant
# (which claim it breaks, in how many steps), then how many mutants were caught.
# Scenarios run one after the other: the wide ones take some GB of memory.
set -euo pipefail
cd "$(dirname "$0")/.."

model=(env RUST_TEST_THREADS="$(nproc)" cargo test --quiet --release --package ringlock-model --)
rows=$(mktemp)
trap 'rm -f "$rows"' EXIT

"${model[@]}" --list "$@" >"$rows"
grep -q ': test$' "$rows" || { echo "no scenario or mutant matches $*" >&2; exit 1; }
mutants=$(grep -c '^mutants::' "$rows" || true)
result=0
"${model[@]}" --include-ignored --nocapture --test-threads 1 "$@" \
  | grep --line-buffered -E ' states +[0-9.]+ s$|survives in|caught: |^test result' | tee "$rows" || result=$?
printf 'mutants caught: %s of %s\n' "$(grep -c 'caught: ' "$rows" || true)" "$mutants"
exit "$result"
