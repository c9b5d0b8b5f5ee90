#!/usr/bin/env bash
# The checks that take too long for every change, in named stages. A failure does not stop the later
# stages, and the run ends with each stage's result and time.
#
#   scripts/nightly.sh [MINUTES] [STAGE]...    all stages by default; MINUTES of each torture preset, or 10
#   scripts/nightly.sh --list
# shellcheck disable=SC2317,SC2329 # The stages are called by name.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh
. scripts/filters.sh

stages=(
  minimum-rust oldest-dependencies newest-dependencies features fuzz-targets metrics-version
  coexistence platforms installs
  default-features repetitions least-privilege documents object-store default-times healthy-pairs rolling-restarts health pipeline
  benches data-loss instructions lone simulation recovery torture slewed-clocks deployments tla model
)

stage_minimum-rust() {
  local version
  version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  if ! rustc --version | grep "^rustc $version\."; then
    rustup toolchain install --no-self-update --profile minimal "$version"
    export RUSTUP_TOOLCHAIN=$version
  fi
  CARGO_TARGET_DIR=target/minimum-rust cargo check --locked --package ringlock --package ringlock-bench --all-features
}

# Cargo keeps whatever version an application has locked, as long as ours allow it. The variable lets stable
# cargo take the option.
stage_oldest-dependencies() { check_resolved env RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions; }

stage_newest-dependencies() { check_resolved cargo generate-lockfile; }

# check_resolved COMMAND...: the library must build without a warning, with the lock file that the command writes.
check_resolved() {
  export CARGO_TARGET_DIR=$PWD/target/dependencies CARGO_BUILD_WARNINGS=deny
  export CARGO_RESOLVER_LOCKFILE_PATH=$CARGO_TARGET_DIR/Cargo.lock
  "$@"
  cargo check --locked --package ringlock
  cargo check --locked --package ringlock --all-features
}

# Each feature alone, as a user's project has it.
stage_features() {
  sed -n '/^\[features\]/,/^\[dep/s/^\([a-z0-9-]*\) = .*/\1/p' Cargo.toml | while read -r feature; do
    cargo check --package ringlock --no-default-features --features "$feature" </dev/null
  done
}

# They are no part of the workspace.
stage_fuzz-targets() {
  RUSTFLAGS="--cfg fuzzing" CARGO_TARGET_DIR=target/fuzz cargo check --manifest-path fuzz/Cargo.toml
}

# An exporter for a newer `metrics` than the library reports to shows nothing.
stage_metrics-version() {
  newest=$(cd / && cargo info metrics | sed -n 's/^version: \([0-9]*\.[0-9]*\).*/\1/p')
  grep -q "^metrics.* = .*\"${newest}[.\"]" Cargo.toml ||
    { echo "metrics $newest is out: src/telemetry/handles.rs must report to it too" >&2; return 1; }
}

stage_coexistence() { scripts/coexistence.sh run; }

stage_platforms() { each scripts/platforms.sh -- cli macos wine; }

stage_installs() { scripts/installs.sh; }

# scripts/check.sh runs the tests only with all features, of which `test-util` changes how in-memory nodes run.
stage_default-features() { cargo test --no-fail-fast; }

stage_repetitions() {
  export RINGLOCK_EXTENT=whole
  cargo test --all-features --no-fail-fast --lib --test api --test cli --test cluster --test torture
  cargo test --all-features --test redis -- --include-ignored --skip for_minutes
  cargo test --package ringlock-ring
  test_matching --all-features --test api -- --ignored ::
}

stage_least-privilege() {
  export RINGLOCK_TEST_USER=least
  test_matching --all-features --test api -- exclusion:: leases:: wakeups::
  test_matching --all-features --test cluster -- lifecycle::
}

stage_documents() { test_matching --all-features --test documents -- --ignored ::; }

# The guide's recipe. Its S3 client takes minutes to build.
stage_object-store() {
  RINGLOCK_MINIO=$(scripts/server.sh minio) CARGO_TARGET_DIR=target/s3 cargo test --manifest-path tests/s3/Cargo.toml
}

stage_default-times() {
  test_matching --all-features --test cluster -- --ignored --nocapture the_events_at_the_default_times ordinary_events
}

# A busy machine uses up their time budget.
stage_healthy-pairs() {
  RINGLOCK_EXTENT=whole test_matching --all-features --test cluster -- --ignored --nocapture silent_replica::healthy
}

stage_rolling-restarts() {
  RINGLOCK_CONCURRENT_ROWS=3 test_matching --all-features --test cli -- --ignored --nocapture rolling_restarts
}

stage_health() { test_matching --all-features --test cli -- --ignored for_every_pair_of_conditions; }

stage_pipeline() {
  cargo build --package ringlock-examples --example pipeline
  test_matching --all-features --test examples -- --ignored --nocapture a_million_events_are_applied_once_through_faults
}

# In test mode. Each checks its own results.
stage_benches() { cargo test --workspace --all-features --no-fail-fast --benches; }

# Fails on an overlap, and if a control run finds none.
stage_data-loss() { cargo bench --bench modes -- --only restarts --only limits --max-ttl 10s; }

stage_instructions() { scripts/instructions.sh; }

# The instruction budgets leave out ringlock's threads. This bounds what they add to a lone caller's wait:
# half as much again. A second hop between threads would double it.
stage_lone() {
  command -v jq >/dev/null || install_package jq jq jq jq
  cargo run --release --package ringlock-bench -- --quick --only lone --rounds 9 --json |
    jq --exit-status '.comparisons[] | select(.sides == ["ringlock", "ringlock without its threads"])
      | .figure | debug | . != null and . <= 1.8'
}

stage_simulation() { SIMULATION_SEEDS=5000 cargo test --release --package ringlock-proto --test simulation; }

# Durable servers sync every write, which a busy disk can delay beyond the node timeout.
stage_recovery() {
  TMPDIR=/dev/shm TORTURE_RECOVERY_SEEDS=0..200 test_matching --all-features --test torture -- --exact --nocapture recovery
}

stage_torture() {
  each scripts/torture.sh --minutes "$minutes" --preset -- \
    all kills network clocks memory changes single majority rolling cluster service shards work renewals
}

stage_slewed-clocks() { each scripts/torture.sh --minutes "$minutes" --slewed --preset -- all majority rolling kills; }

stage_deployments() { each with_four_seeds -- failover sentinel stale partial blackout; }

stage_tla() { scripts/tla.sh; }

stage_model() { scripts/model.sh; }

# The seed selects the size of the cluster, and four consecutive seeds cover all sizes.
with_four_seeds() {
  quarter=$(LC_ALL=C awk -v minutes="$minutes" 'BEGIN { print (minutes < 4 ? 1 : minutes / 4) }')
  each scripts/torture.sh --minutes "$quarter" --preset "$1" --seed -- \
    "$RINGLOCK_SEED" $((RINGLOCK_SEED + 1)) $((RINGLOCK_SEED + 2)) $((RINGLOCK_SEED + 3))
}

# each COMMAND... -- ARGUMENT...: runs the command with each argument, also after a failure.
each() {
  local command=() argument failed=0
  while [ "$1" != -- ]; do command+=("$1") && shift; done
  for argument in "${@:2}"; do
    "${command[@]}" "$argument" || { echo "failed: ${command[*]} $argument" >&2; failed=1; }
  done
  return "$failed"
}

[ "${1:-}" != --list ] || { printf '%s\n' "${stages[@]}"; exit; }
minutes=10
if [[ ${1:-} =~ ^[0-9.]+$ ]]; then minutes=$1 && shift; fi
[ $# = 0 ] || stages=("$@")
for stage in "${stages[@]}"; do
  declare -F "stage_$stage" >/dev/null || { echo "there is no stage $stage: see --list" >&2; exit 2; }
done

install_test_programs
# By day the seed is fixed.
export RINGLOCK_SEED=${RINGLOCK_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
summary=$'\n'"RINGLOCK_SEED=$RINGLOCK_SEED"
echo "$summary"
trap 'echo "$summary"' EXIT

# In a condition, a stage would continue after a failed command.
set +e
status=0
for stage in "${stages[@]}"; do
  printf '\n== %s\n' "$stage"
  began=$SECONDS
  (set -e; "stage_$stage")
  case $? in 0) result=passed ;; *) result=FAILED status=1 ;; esac
  summary+=$(printf '\n%-18s %-6s %6d s' "$stage" "$result" $((SECONDS - began)))
done
exit "$status"
