# Redis with the ringlock CLI, which the preStop hook runs. From the root of a clean checkout:
#
#   docker build -f examples/kubernetes/Dockerfile -t redis-ringlock:1 .
#
# Both stages use the same Debian release, because the CLI links against its C library.
FROM rust:1-bookworm AS build
COPY . /src
RUN cargo install --locked --path /src --features cli,tls --root /out

FROM redis:7-bookworm
COPY --from=build /out/bin/ringlock /usr/local/bin/ringlock
