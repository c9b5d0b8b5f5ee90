#!/usr/bin/env bash
# Installs lock libraries of other languages below target/peers, once, for
# the scenes `restarts` and `limits`: redis-py by pip and, where Node.js 26 is
# installed, node-redlock and redis-semaphore by npm.
set -euo pipefail
cd "$(dirname "$0")/.."

redis_py='redis[hiredis]==8.2.1'
# The last release of 4 is older; this one sends fewer commands and is faster.
redlock=redlock@5.0.0-beta.2
ioredis=ioredis@6
semaphore=redis-semaphore@5.8.0

home="$PWD/target/peers"
mkdir -p "$home"
# Two runs may ask at the same time: one installs.
exec 9>"$home/lock"
if command -v flock >/dev/null; then flock 9; fi

if [ ! -f "$home/python.done" ]; then
  python3 -m venv "$home/venv"
  "$home/venv/bin/python" -m pip install --quiet --disable-pip-version-check "$redis_py"
  touch "$home/python.done"
fi
"$home/venv/bin/python" -c 'import redis; print("redis-py", redis.__version__)'

if ! command -v node >/dev/null || ! command -v npm >/dev/null; then
  echo "node and npm are not installed: node-redlock and redis-semaphore are left out" >&2
  exit
fi
packages="$redlock $ioredis $semaphore"
if [ "$(cat "$home/node.done" 2>/dev/null)" != "$packages" ]; then
  # Words on purpose: each is a package.
  # shellcheck disable=SC2086
  npm install --silent --no-fund --no-audit --ignore-scripts --prefix "$home" $packages
  echo "$packages" >"$home/node.done"
fi
echo "node-redlock ${redlock#*@}, redis-semaphore ${semaphore#*@}, ioredis $(node -p "require('$home/node_modules/ioredis/package.json').version")"
