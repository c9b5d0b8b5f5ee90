#!/usr/bin/env bash
# Runs the benchmark on servers that it starts.
#
#   scripts/bench.sh              compares sharded mode, a quorum and rslock in about six minutes
#   scripts/bench.sh OPTION...    passes these options instead of --quick; --help lists them
#
# Uses the redis-server on the PATH, or unpacks one below target/. It needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/packages.sh
. scripts/packages.sh

provide_redis >&2
exec cargo run --release --package ringlock-bench -- "${@:---quick}"
