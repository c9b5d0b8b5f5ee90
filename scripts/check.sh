#!/usr/bin/env bash
# What a change must pass beside the tests (scripts/test.sh): format, lints, documentation
# without a warning and with working examples, licences and sources of the dependencies, alert rules, whether library
# and program build the ways in which their users install them, the slow tests, the model of the
# protocol, and whether the checkers catch their mutants.
# It also type-checks the library for Windows, and beside the TLS features of `redis`.
#
#   scripts/check.sh          all of it
#   scripts/check.sh lints    format and lints alone
#
# Installs what is missing, as scripts/test.sh does.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

say() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

say "format"
cargo fmt --all --check

say "lints"
cargo clippy --workspace --all-targets --all-features -- -D warnings
# Of fewer features only the library, alone: what other packages ask for would be on.
cargo clippy --package ringlock --lib -- -D warnings
cargo clippy --package ringlock --lib --no-default-features -- -D warnings
[ "${1:-}" != lints ] || exit 0

# As in scripts/test.sh, so that nothing is built twice.
export CARGO_INCREMENTAL=0
packages=(--workspace --exclude ringlock-modes --exclude ringlock-model)
model=(cargo test --package ringlock-model --test model)

say "documentation"
RUSTDOCFLAGS="-D warnings" cargo doc "${packages[@]}" --all-features --no-deps
# Every type in a documented signature has a page in ringlock's own reference.
signature='class="(code-header|rust item-decl)">([^<]|<[^/]|</[^hp])*href="[./]*ringlock_(proto|ring)/'
if grep -rlzE --include='*.html' "$signature" "${CARGO_TARGET_DIR:-target}/doc/ringlock"; then
  echo "these pages name a type that ringlock does not document" >&2
  exit 1
fi
cargo test "${packages[@]}" --all-features --doc

say "dependencies"
scripts/deny.sh

say "features of applications, and Windows"
scripts/compatibility.sh quick
scripts/platforms.sh windows

say "alert rules"
command -v promtool >/dev/null ||
  install_package prometheus golang-github-prometheus prometheus prometheus
promtool check rules dashboards/alerts.yml
promtool test rules tests/alerts.yml

say "slow tests"
install_test_programs
install_cargo_tool cargo-nextest
# Every test that the filter in .config/nextest.toml keeps out of scripts/test.sh.
TORTURE_MINUTES=0.75 cargo nextest run "${packages[@]}" --all-features \
  --ignore-default-filter --filterset 'not default()' --test-threads 2

say "service"
# Two rounds: a server dies, and a node is removed.
TORTURE_PRESET=service TORTURE_SEED=0 TORTURE_MINUTES=0.6 cargo nextest run "${packages[@]}" --all-features \
  --ignore-default-filter --filterset 'binary(torture) & test(=one_run)'

say "model"
# Prints a row for each world; scripts/model.sh has the wide ones.
"${model[@]}" -- --nocapture --skip mutant

say "mutants"
"${model[@]}" -- mutant

say "all checks passed"
