#!/usr/bin/env bash
# Tests the ring, every kind of lock, rebalancing, failover and the CLI, on real servers.
# scripts/check.sh runs all other tests.
#
#   scripts/test.sh          builds and runs them
#   scripts/test.sh quick    the same, after the format check and the lints
#   scripts/test.sh build    only builds them
#
# Uses the redis-server on the PATH, or unpacks one below target/. It needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh
. scripts/filters.sh

say() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

[ "${1:-}" != quick ] || scripts/check.sh lints

say "server"
provide_redis

say "build"
# Incremental compilation only slows a first build.
export CARGO_INCREMENTAL=0
packages=(--package ringlock --package ringlock-ring --profile dev --features "cli test-util")
cargo test "${packages[@]}" --test golden --test edges --test api --test cli --no-run
[ "${1:-}" != build ] || exit 0

log=$(mktemp)
trap 'rm -f "$log"' EXIT
summary=

# group TITLE COMMAND...: runs tests, and adds their number to the summary.
group() {
  say "$1"
  "${@:2}" | tee "$log"
  summary+=$(awk -v title="$1" '/^test result/ { count += $4 } END { printf "\n%4d  %s", count, title }' "$log")
}

group "the ring" cargo test "${packages[@]}" --test golden --test edges
group "exclusive locks, readers, sets, permits and elections" test_matching "${packages[@]}" --test api -- \
  locking:: waiting::calls:: kinds::election:: kinds::many:: kinds::permits:: kinds::shared::
group "rebalancing under load, failover and the CLI" test_matching "${packages[@]}" --test cli -- \
  membership::planning:: membership::runbook:: dead_shards::keys_move_away_and_back commands::

say "passed"
printf '%s\n\nThis is a selection. scripts/check.sh runs the other tests.\n' "$summary"
