#!/usr/bin/env bash
# Licences, sources and doubles of the dependencies, by cargo-deny (deny.toml).
# Known vulnerabilities need a database that is fetched from elsewhere; where
# that is within reach: scripts/deny.sh advisories
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

install_cargo_tool cargo-deny
cargo deny --log-level error check bans licenses sources "$@"
