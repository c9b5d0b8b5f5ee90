#!/usr/bin/env bash
# Checks the library for other operating systems, from Linux.
#
#   scripts/platforms.sh windows    type-checks it for x86_64-pc-windows-msvc
#   scripts/platforms.sh cli        checks that the CLI refuses that target with a clear error
#   scripts/platforms.sh macos      type-checks it for aarch64-apple-darwin
#   scripts/platforms.sh wine       links an application for Windows, and takes a lock under Wine
#
# rustup installs a standard library that is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh
. scripts/application.sh

export CARGO_TARGET_DIR=$PWD/target/platforms
# Not `tls`: the build script of ring needs a C compiler for the target.
features=metrics,test-util,tls-no-provider,uuid
flags=()

use_target() {
  target=$1
  [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"
}

# With --target, these flags do not apply to build scripts and macros.
export_flags() {
  local IFS=$'\x1f'
  export CARGO_ENCODED_RUSTFLAGS="${flags[*]}"
}

check() {
  flags+=(--deny warnings)
  export_flags
  cargo check --package ringlock --lib --target "$target"
  cargo check --package ringlock --lib --target "$target" --features $features
}

check_cli_error() {
  local output
  if output=$(cargo check --package ringlock --target "$target" --features cli 2>&1) ||
    ! grep -q 'CLI needs a Unix system' <<<"$output"; then
    printf '%s\nthe CLI must refuse to build for Windows, with its own message\n' "$output" >&2
    exit 1
  fi
}

# Microsoft's import libraries and C runtime are replaced by those of MinGW-w64.
use_mingw_libraries() {
  local libraries=$CARGO_TARGET_DIR/import-libraries name
  mkdir -p "$libraries"
  for name in advapi32 dbghelp kernel32 msvcrt ntdll userenv ws2_32; do
    ln -sf "$($gcc -print-file-name=lib$name.a)" "$libraries/$name.lib"
  done
  flags+=(-Clinker=lld-link -L "$libraries" -Cpanic=abort -Clink-arg=-lldmingw)
  for name in crt2.o libmingw32.a libmingwex.a libmsvcrt.a libucrt.a libgcc.a; do
    flags+=("-Clink-arg=$($gcc -print-file-name="$name")")
  done
  # The first two have other names in MinGW-w64. The last two are missing there, and a program
  # that does not unwind never reads them.
  for name in __chkstk=___chkstk_ms __image_base__=__ImageBase _fltused=__ImageBase '??_7type_info@@6B@=__ImageBase'; do
    flags+=("-Clink-arg=/alternatename:$name")
  done
}

run_under_wine() {
  local gcc=x86_64-w64-mingw32-gcc directory=$CARGO_TARGET_DIR/$target/debug output
  command -v wine >/dev/null || install_package wine wine wine wine-stable
  command -v lld-link >/dev/null || install_package lld lld lld lld
  command -v $gcc >/dev/null || install_package gcc-mingw-w64-x86-64 mingw64-gcc mingw-w64-gcc mingw-w64
  use_mingw_libraries
  export_flags
  write_application default default -
  application_cargo build --target "$target" --features blocking-client,tokio-client
  $gcc -shared -o "$directory/bcryptprimitives.dll" tests/compatibility/process_prng.c

  start_server
  export WINEPREFIX=$CARGO_TARGET_DIR/wine WINEDEBUG=-all DATA_URL=redis://127.0.0.1:$server_port
  LOCK_URL="$DATA_URL/1?on_data_loss=continue" timeout 180 wine "$directory/application.exe"
  if output=$(LOCK_URL=unix://$server_directory/socket timeout 60 wine "$directory/application.exe" 2>&1) ||
    ! grep 'does not support on Windows' <<<"$output"; then
    printf '%s\na unix:// URL must be a configuration error on Windows\n' "$output" >&2
    exit 1
  fi
}

case "${1:-}" in
  windows) use_target x86_64-pc-windows-msvc; check ;;
  cli) use_target x86_64-pc-windows-msvc; flags+=(--deny warnings); export_flags; check_cli_error ;;
  macos) use_target aarch64-apple-darwin; check ;;
  wine) use_target x86_64-pc-windows-msvc; run_under_wine ;;
  *) echo "usage: scripts/platforms.sh windows|cli|macos|wine" >&2; exit 2 ;;
esac
