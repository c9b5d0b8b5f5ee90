#!/usr/bin/env bash
# What takes too long for every change: the wide model, more seeds of the simulation,
# all repetitions of the tests on servers, the calls of the API by routers with the least
# rights, the specification in TLA+, all benches in test mode (each checks its
# own results), the instructions of a pair, whether exporters for the newest `metrics` see
# ours, whether the fuzz targets compile, the ways to install that build everything,
# applications with each TLS feature, the build for macOS, a lock under Wine,
# 200 seeds of the recovery property, and ten minutes of each torture preset.
#
#   scripts/nightly.sh [MINUTES]    minutes of each preset, 10 by default
set -euo pipefail
cd "$(dirname "$0")/.."

minutes=${1:-10}
. scripts/packages.sh
install_test_programs
# By day the seed is fixed.
export RINGLOCK_SEED=${RINGLOCK_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
echo "RINGLOCK_SEED=$RINGLOCK_SEED"

scripts/model.sh
SIMULATION_SEEDS=5000 cargo test --release --package ringlock-proto --test simulation
RINGLOCK_EXTENT=whole cargo test --all-features --lib --test api --test cli --test cluster --test torture
RINGLOCK_EXTENT=whole cargo test --all-features --test redis -- --include-ignored --skip for_minutes
cargo test --package ringlock-ring
cargo test --all-features --test api -- --ignored
RINGLOCK_TEST_USER=least cargo test --all-features --test api -- exclusion:: leases:: wakeups::
RINGLOCK_TEST_USER=least cargo test --all-features --test cluster -- lifecycle::
# The guide's recipe for object stores. Its S3 client takes minutes to build.
RINGLOCK_MINIO=$(scripts/server.sh minio) CARGO_TARGET_DIR=target/s3 cargo test --manifest-path tests/s3/Cargo.toml
# Rolling restarts at the default times. A busy machine uses up their time budget.
RINGLOCK_CONCURRENT_ROWS=3 cargo test --all-features --test cli -- --ignored --nocapture rolling_restarts
scripts/tla.sh
cargo test --workspace --all-features --benches
# Fails on an overlap, and if a control run finds none.
cargo bench --bench modes -- --only restarts --only limits --max-ttl 10s
# Each feature alone, as a user's project has it.
sed -n '/^\[features\]/,/^\[dep/s/^\([a-z0-9-]*\) = .*/\1/p' Cargo.toml | while read -r feature; do
  cargo check --package ringlock --no-default-features --features "$feature" </dev/null
done
scripts/compatibility.sh run
for check in cli macos wine; do scripts/platforms.sh "$check"; done
cargo test --all-features --test documents -- --ignored
scripts/installs.sh
# An exporter for a newer `metrics` than the library reports to shows nothing.
newest=$(cd / && cargo info metrics 2>/dev/null | sed -n 's/^version: \([0-9]*\.[0-9]*\).*/\1/p')
if ! grep -q "^metrics = .*\"$newest\"" Cargo.toml; then
  echo "metrics $newest is out: src/telemetry/handles.rs must report to it too" >&2
  exit 1
fi
# The fuzz targets are no part of the workspace.
RUSTFLAGS="--cfg fuzzing" CARGO_TARGET_DIR=target/fuzz cargo check --manifest-path fuzz/Cargo.toml
TORTURE_RECOVERY_SEEDS=0..200 cargo test --all-features --test torture -- --exact recovery --nocapture
for preset in all kills network clocks memory changes single majority rolling cluster service shards; do
  scripts/torture.sh --minutes "$minutes" --preset "$preset"
done
for preset in all majority rolling kills; do
  scripts/torture.sh --minutes "$minutes" --preset "$preset" --slewed
done
# The seed selects the size of the cluster, and three consecutive seeds cover all sizes.
first=$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
third=$(LC_ALL=C awk -v minutes="$minutes" 'BEGIN { print (minutes < 3 ? 1 : minutes / 3) }')
for preset in failover sentinel stale partial blackout; do
  for seed in "$first" $((first + 1)) $((first + 2)); do
    scripts/torture.sh --minutes "$third" --preset "$preset" --seed "$seed"
  done
done
scripts/instructions.sh
