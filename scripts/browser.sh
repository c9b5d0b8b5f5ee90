#!/usr/bin/env bash
# Tests the status page in Chromium, behind nginx. Installs both if they are missing, or fails.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/packages.sh
. scripts/packages.sh

PATH=$PATH:/usr/sbin
command -v chromium >/dev/null || install_package chromium chromium chromium chromium
command -v nginx >/dev/null || install_package nginx nginx nginx nginx
provide_redis
cargo test --workspace --exclude ringlock-modes --exclude ringlock-model --all-features \
  --test cli -- --ignored --exact commands::serve_status::browser::the_page_in_a_browser
