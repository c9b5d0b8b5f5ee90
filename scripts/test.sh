#!/usr/bin/env bash
# Tests locking, rebalancing and the CLI on real servers. scripts/check.sh runs all other tests.
#
#   scripts/test.sh          builds and runs them
#   scripts/test.sh quick    the same, after the format check and the lints
#   scripts/test.sh build    only builds them
#
# Uses the redis-server on the PATH, or unpacks one below target/. It needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

say() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

[ "${1:-}" != quick ] || scripts/check.sh lints

say "server"
provide_redis

say "build"
# Incremental compilation only slows a first build.
export CARGO_INCREMENTAL=0
tests=(cargo test --package ringlock --profile dev --features "cli test-util")
"${tests[@]}" --test api --test cli --no-run
[ "${1:-}" != build ] || exit 0

# Most tests wait for servers and clocks, so there are more threads than cores.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-8}

say "locking"
with_signals "${tests[@]}" --test api -- locking:: waiting::calls::

say "rebalancing and the CLI"
with_signals "${tests[@]}" --test cli -- membership::planning:: membership::runbook:: commands::

say "all tests passed"
