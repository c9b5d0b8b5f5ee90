# shellcheck shell=bash
# Builds tests/compatibility/application.rs as a package outside the workspace, whose own
# features would hide what a user gets. Sourced, in the repository's directory.

application=$PWD/target/application
server_port=${RINGLOCK_APPLICATION_PORT:-23080}
tls_port=$((server_port + 1))

# write_application RINGLOCK REDIS RUSTLS: writes the package. Each argument is a comma-separated
# list of features of that dependency, with `default` for its defaults, or `-` to leave it out.
# RINGLOCK_SOURCES names another checkout of ringlock to depend on.
write_application() {
  local sources=${RINGLOCK_SOURCES:-$PWD}
  mkdir -p "$application/src"
  cp -p tests/compatibility/application.rs "$application/src/main.rs"
  # Dependencies that the workspace has too keep their versions.
  cp "$sources/Cargo.lock" "$application"
  cat >"$application/Cargo.toml" <<END
[package]
name = "application"
edition = "2024"

[workspace]

[profile.dev]
debug = false
incremental = false

[features]
blocking-client = []
tokio-client = []
installing-client = ["tokio-client"]
smol-client = ["dep:smol"]

[dependencies]
smol = { version = "2", optional = true }
tokio = "1"
$(dependency ringlock "path = \"$sources\"" "$1")
$(dependency redis 'version = "1"' "$2")
$(dependency rustls 'version = "0.23"' "$3")
END
}

dependency() {
  [ "$3" = - ] || echo "$1 = { $2, default-features = false, features = [\"${3//,/\", \"}\"] }"
}

# application_cargo COMMAND [ARGUMENT]...
application_cargo() {
  cargo "$1" --quiet --manifest-path "$application/Cargo.toml" "${@:2}"
}

# start_server: starts a server on 127.0.0.1, with TLS on $tls_port and without on $server_port,
# until the script exits. Clients trust its certificate through SSL_CERT_FILE=$server_ca.
start_server() {
  command -v redis-server >/dev/null ||
    install_package redis-server "redis valkey-compat-redis" redis redis
  command -v openssl >/dev/null || install_package openssl openssl openssl openssl
  server_directory=$(mktemp -d)
  server_ca=$server_directory/certificate.pem
  openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=127.0.0.1 \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
    -keyout "$server_directory/key.pem" -out "$server_ca" 2>/dev/null
  redis-server --bind 127.0.0.1 --port "$server_port" --tls-port "$tls_port" --save '' \
    --tls-cert-file "$server_ca" --tls-key-file "$server_directory/key.pem" --tls-auth-clients no \
    --dir "$server_directory" >"$server_directory/log" 2>&1 &
  server_pid=$!
  trap 'kill "$server_pid" 2>/dev/null; rm -r "$server_directory"' EXIT
  for _ in {1..100}; do
    if grep -qs 'Ready to accept' "$server_directory/log"; then return; fi
    sleep 0.1
  done
  cat "$server_directory/log" >&2
  echo "redis-server did not start; RINGLOCK_APPLICATION_PORT selects other ports" >&2
  return 1
}
