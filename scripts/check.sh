#!/usr/bin/env bash
# Everything that a change must pass: format, lints, documentation and its examples, the licenses
# and sources of the dependencies, other platforms and features, alert rules, all tests on every
# supported server, the model of the protocol, and its mutants.
#
#   scripts/check.sh          all of it
#   scripts/check.sh lints    format and lints alone
#   scripts/check.sh tests    the tests alone, without the slow ones
#
# Installs missing system packages, through sudo unless you are root. Other server versions go
# below target/, for which it needs micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

say() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

# One set of features for everything, so that each crate is built once.
packages=(--workspace --exclude ringlock-modes --exclude ringlock-model --all-features)
nextest=(with_signals cargo nextest run "${packages[@]}")
# The other ignored tests only need more than redis-server, or an idle machine.
nightly='test(/::(locks_under_load_for_minutes|locks_beside_work_on_a_replica_for_minutes|idle_leases_are_limited|no_renewed_lease_is_lost)$/)
  | test(/::(the_events_at_the_default_times|ordinary_events|the_page_in_a_browser|for_every_pair_of_conditions)$/)
  | test(/::the_readme_works_with_(a_git_url|the_packed_crates)$/)
  | test(/::a_million_events_are_applied_once_through_faults$/)'

run_tests() {
  say "tests"
  install_test_programs
  install_cargo_tool cargo-nextest
  # This also builds the examples and programs that tests start.
  cargo test "${packages[@]}" --no-run
  # .config/nextest.toml has the time limits and the scheduling.
  "${nextest[@]}" --run-ignored all --filterset "not ($nightly)"

  say "tests as the least-privilege user"
  # scripts/nightly.sh runs more of them.
  RINGLOCK_TEST_USER=least "${nextest[@]}" --test api -- locking::exclusion:: locking::leases:: waiting::wakeups::
}

if [ "${1:-}" = tests ]; then
  run_tests
  exit
fi

say "format"
cargo fmt --all --check

say "lints"
cargo clippy --workspace --all-targets --all-features -- -D warnings
# What plain `cargo test` builds.
cargo clippy --package ringlock --tests -- -D warnings
# Of fewer features only the library, alone: what other packages ask for would be on.
cargo clippy --package ringlock --lib -- -D warnings
cargo clippy --package ringlock --lib --no-default-features -- -D warnings
[ "${1:-}" != lints ] || exit 0

# Incremental compilation only slows a first build.
export CARGO_INCREMENTAL=0
# The model needs a core and much memory for each test.
model=(env RUST_TEST_THREADS="$(nproc)" cargo test --package ringlock-model --test model)

say "documentation"
RUSTDOCFLAGS="-D warnings" cargo doc "${packages[@]}" --no-deps
# Every type in a documented signature has a page in ringlock's own reference.
signature='class="(code-header|rust item-decl)">([^<]|<[^/]|</[^hp])*href="[./]*ringlock_(proto|ring)/'
if grep -rlzE --include='*.html' "$signature" "${CARGO_TARGET_DIR:-target}/doc/ringlock"; then
  echo "these pages name a type that ringlock does not document" >&2
  exit 1
fi
cargo test "${packages[@]}" --doc

say "dependencies"
scripts/deny.sh

say "features of applications, and Windows"
scripts/coexistence.sh quick
scripts/platforms.sh windows

say "scripts"
command -v shellcheck >/dev/null || install_package shellcheck ShellCheck shellcheck shellcheck
shellcheck --external-sources scripts/bench.sh scripts/browser.sh scripts/compare.sh scripts/filters.sh scripts/nightly.sh

say "alert rules"
command -v promtool >/dev/null ||
  install_package prometheus golang-github-prometheus prometheus prometheus
promtool check rules dashboards/alerts.yml
promtool test rules tests/alerts.yml

run_tests

say "status page"
scripts/browser.sh

say "service"
# Two rounds: a server dies, and a node is removed.
TORTURE_PRESET=service TORTURE_SEED=0 TORTURE_MINUTES=1 "${nextest[@]}" --run-ignored all \
  --ignore-default-filter --filterset 'binary(torture) & test(=one_run)'

say "slow tests"
# Every test that the filter in .config/nextest.toml leaves out. They come after the other tests,
# because they invalidate the build that those share.
TORTURE_MINUTES=1.5 "${nextest[@]}" --run-ignored all \
  --ignore-default-filter --filterset "not default() & not ($nightly)" --test-threads 2

say "model"
# Prints a row for each world; scripts/model.sh has the wide ones.
"${model[@]}" -- --nocapture --skip mutant

say "mutants"
"${model[@]}" -- mutant

say "all checks passed"
