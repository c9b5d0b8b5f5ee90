#!/usr/bin/env bash
# Checks what adding ringlock does to an application's build and to its TLS, for the combinations
# of features in docs/guide/reference.md. The conflict described there must still fail, so that
# the guide stays true.
#
#   scripts/coexistence.sh quick    type-checks the crate `redis` and compares rustls's providers
#   scripts/coexistence.sh run      builds the applications, and runs them over TLS on 127.0.0.1
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/packages.sh
. scripts/application.sh
export CARGO_TARGET_DIR=$application/target

failures=0

# expect OUTCOME RINGLOCK REDIS RUSTLS COMMAND...: runs the command on an application with these
# features. OUTCOME is `ok`, or a pattern in the output of a command that must fail.
expect() {
  local outcome=$1 case="ringlock: $2; redis: $3; rustls: $4" output status=0
  write_application "$2" "$3" "$4"
  output=$("${@:5}" 2>&1) || status=$?
  if [ "$outcome" = ok ] && [ $status = 0 ]; then
    echo "ok        $case (${*:5})"
  elif [ "$outcome" != ok ] && [ $status != 0 ] && grep -q "$outcome" <<<"$output"; then
    echo "conflict  $case (${*:5})"
  else
    printf 'FAILED    %s (%s), expected: %s\n%s\n' "$case" "${*:5}" "$outcome" "$(tail -n 20 <<<"$output")"
    failures=$((failures + 1))
  fi
}

redis_compiles() { application_cargo check --package redis; }

has_feature() { application_cargo tree --package "$1" --depth 0 --format ',{f},' | grep ",$2,"; }

only_provider() {
  local providers
  providers=$(application_cargo tree --package rustls --depth 0 --format '{f}' | tr , '\n' | grep -xE 'ring|aws_lc_rs')
  echo "providers: ${providers//$'\n'/ }"
  [ "$providers" = "$1" ]
}

url() {
  if [ "$1" = rediss ]; then echo "rediss://127.0.0.1:$tls_port"; else echo "redis://127.0.0.1:$server_port"; fi
}

# runs LOCK_SCHEME DATA_SCHEME [CLIENT]: `rediss` or `redis` for the lock and for the data.
runs() {
  application_cargo build --features "${3:+$3-client}" || return
  redis-cli -h 127.0.0.1 -p "$server_port" flushall >/dev/null
  LOCK_URL="$(url "$1")/1?on_data_loss=continue" DATA_URL=$(url "$2") \
    SSL_CERT_FILE=$server_ca timeout 60 "$CARGO_TARGET_DIR/debug/application"
}

# check_redis rustls|native-tls
check_redis() {
  expect ok default "tokio-$1-comp" - redis_compiles
  expect ok redis-1-blocking "tls-$1" - redis_compiles
  expect ok default "tls-$1" - redis_compiles
}

quick() {
  check_redis rustls
  expect ok default,tls-no-provider tokio-rustls-comp default only_provider aws_lc_rs
  expect ok default,tls-no-provider tokio-rustls-comp ring only_provider ring
  expect ok default tokio-rustls-comp default only_provider aws_lc_rs
  # The guide states what these features enable.
  expect ok default default - has_feature redis tokio-comp
  expect ok default,tls tokio-rustls-comp - only_provider ring
}

run() {
  local tls
  # native-tls links to OpenSSL on Linux.
  if [ "$(uname)" = Linux ]; then
    command -v pkg-config >/dev/null || install_package pkg-config pkgconf-pkg-config pkgconf pkgconf
    pkg-config --exists openssl || install_package libssl-dev openssl-devel openssl-dev openssl
  fi
  start_server
  # The guide states what these features enable: Tokio for `redis`, and ring for rustls.
  expect ok default,tls default - runs rediss redis tokio
  # The default features of rustls select aws-lc-rs.
  expect ok default tokio-rustls-comp default runs redis rediss tokio
  expect ok default,tls-no-provider tokio-rustls-comp default runs rediss rediss tokio
  expect ok default,tls-no-provider tokio-rustls-comp ring runs rediss rediss tokio
  expect 'Could not automatically determine' default,tls tokio-rustls-comp default runs rediss rediss tokio
  expect ok default,tls tokio-rustls-comp default runs rediss rediss installing
  expect 'rustls has no default crypto provider' redis,tls-no-provider - - runs rediss redis
  for tls in rustls native-tls; do
    expect ok default,tls "tokio-$tls-comp" - runs rediss rediss tokio
    expect ok default,tls "tokio-$tls-comp" - runs rediss rediss blocking
    expect ok default,tls "smol-$tls-comp,tokio-$tls-comp" - runs rediss rediss smol
    expect ok redis-1-blocking,tls "tls-$tls" - runs rediss rediss blocking
    expect ok redis-1-blocking,tls "smol-$tls-comp" - runs rediss rediss smol
    expect ok default,tls "tls-$tls" - runs rediss rediss blocking
    expect ok default,tls "smol-$tls-comp" - runs rediss rediss smol
  done
  check_redis native-tls
  for tls in rustls native-tls; do
    expect ok redis-1-blocking "smol-$tls-comp" - redis_compiles
    expect ok default "smol-$tls-comp,tokio-$tls-comp" - redis_compiles
    expect ok default "smol-$tls-comp" - redis_compiles
  done
}

case "${1:-}" in
  quick | run) "$1" ;;
  *) echo "usage: scripts/coexistence.sh quick|run" >&2; exit 2 ;;
esac
[ $failures = 0 ] || { echo "$failures combinations failed" >&2; exit 1; }
