#!/usr/bin/env bash
# Compares the speed of this checkout with an earlier commit, in alternating turns of one run.
#
#   scripts/compare.sh COMMIT [SCENE]...    the scenes whose names start with SCENE, or all
#
# benches/README.md describes the scenes. Use an idle machine.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/packages.sh
. scripts/packages.sh

commit=$(git rev-parse --short --verify "${1:?usage: $0 COMMIT [SCENE]...}^{commit}")
folder=$PWD/target/releases
provide_redis

# build NAME SOURCES [ARGUMENT]...: builds benches/releases with the library in SOURCES.
build() {
  mkdir -p "$folder/$1"
  cp Cargo.lock "$folder/$1"
  {
    sed -e "s|ringlock-releases|$1|" -e 's|^edition.*|edition = "2024"|' -e '/^license/d' -e '/^.lints/,$d' \
      -e "s|\"\.\./\.\.\"|\"$2\"|" -e "s|\"\.\./|\"$PWD/benches/|" -e "s|\"src/|\"$PWD/benches/releases/src/|" \
      benches/releases/Cargo.toml
    printf '[workspace]\n[profile.release]\ncodegen-units = 1\n'
  } >"$folder/$1/Cargo.toml"
  cargo build --release --manifest-path "$folder/$1/Cargo.toml" --target-dir "$folder" "${@:3}"
}

mkdir -p "$folder/$commit"
git archive "$commit" | tar -x -C "$folder/$commit"
build earlier "$folder/$commit"
build latest "$PWD" --features latest
"$folder/release/latest" compare "$folder/release/earlier" "${@:2}"
