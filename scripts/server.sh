#!/usr/bin/env bash
# Prints the path of a server that the system's packages do not offer: a
# ready-made one from conda-forge, installed below target/ once. It needs micromamba.
#
#   scripts/server.sh valkey     Valkey 9, with the newest commands (MSETEX, DELIFEQ)
#   scripts/server.sh redis-6.2  the oldest server supported
#   scripts/server.sh redis-8    Redis 8, with the newest commands (MSETEX, DELEX)
#   scripts/server.sh minio      an S3-compatible object store
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh

case "${1:-}" in
  valkey) package=valkey-server=9.1.0 program=valkey-server ;;
  redis-6.2) package=redis-server=6.2.6 program=redis-server ;;
  redis-8) package=redis-server=8.8.0 program=redis-server ;;
  minio) package=minio-server=2025.01.20.14.49.07 program=minio ;;
  *) echo "usage: scripts/server.sh valkey|redis-6.2|redis-8|minio" >&2; exit 2 ;;
esac
home="$PWD/target/servers/$package"
mkdir -p "$PWD/target/servers"
unpack_conda_package "$package" "$home"
server=$home/bin/$program
"$server" --version >&2
printf '%s\n' "$server"
