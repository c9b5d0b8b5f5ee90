#!/usr/bin/env bash
# Packs every crate that is meant for users. Then installs the benchmark from the packed crates and
# from a git URL, and runs it. Uses the last commit.
#
#   scripts/installs.sh
set -euo pipefail
cd "$(dirname "$0")/.."

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# Not in target/, where cargo would reuse what it packed before under the same version.
export CARGO_TARGET_DIR=$folder/target

libraries=(ringlock-ring ringlock-proto ringlock ringlock-servers)
cargo package --no-verify "${libraries[@]/#/--package=}" --package ringlock-bench

# The unpacked libraries stand in for a registry.
patches=()
for name in "${libraries[@]}" ringlock-bench; do
  mkdir "$folder/$name"
  tar -xf "$CARGO_TARGET_DIR/package/$name"-[0-9]*.crate -C "$folder/$name" --strip-components 1
  [ "$name" = ringlock-bench ] || patches+=(--config "patch.crates-io.$name.path='$folder/$name'")
done
cargo install --debug --root "$folder/packed" --path "$folder/ringlock-bench" "${patches[@]}"
cargo install --debug --root "$folder/git" --locked --git "file://$PWD" ringlock-bench

for source in packed git; do
  "$folder/$source/bin/ringlock-bench" --only overview --rounds 1 --turn 500ms --keys 1000 --out "$folder/report"
done
