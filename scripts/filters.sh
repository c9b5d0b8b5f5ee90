# shellcheck shell=bash
# Runs tests by name. Sourced after packages.sh.

# test_matching CARGO_ARGUMENT... -- [--FLAG]... FILTER...: like `cargo test`, but fails if a filter
# matches no test, as it does after a rename.
test_matching() {
  local cargo=(cargo test) flags=() filter listed
  while [ "$1" != -- ]; do cargo+=("$1") && shift; done
  shift
  while [[ $1 == --* ]]; do flags+=("$1") && shift; done
  listed=$("${cargo[@]}" -- --list "${flags[@]}" "$@") || return
  for filter; do
    [[ $listed == *"$filter"* ]] || { echo "no test matches $filter" >&2; return 1; }
  done
  with_signals "${cargo[@]}" -- "${flags[@]}" "$@"
}
