# syntax=docker/dockerfile:1
# mmapd as an image. From the top of the repository:
#
#     docker build -f deploy/Dockerfile --build-arg MMAPD_COMMIT="$(git rev-parse HEAD)" -t mmapd .
#     docker run --rm -p 127.0.0.1:3001:3001 -v mmapd:/var/lib/mmapd \
#         -e MMAPD_NODE__ADVERTISE=http://localhost:3001 -e MMAPD_AUTH__OPEN=true mmapd
#
# Set the node's advertised URL as above, or through MMAPD_PEERS (see compose.yaml).
#
# Linked against glibc, like the binary that the tests run.

FROM node:22-bookworm-slim AS node

FROM rust:1.95-slim-bookworm AS build
# Node.js and npm bundle the dashboard.
COPY --from=node /usr/local /usr/local
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
# Cargo needs the benchmarks and the simulator, because Cargo.toml lists them.
COPY benches benches
COPY tests/sim tests/sim
COPY crates crates
COPY src src
# The dashboard includes it.
COPY docs/runbook.md docs/
ARG MMAPD_COMMIT=unknown
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    MMAPD_COMMIT="$MMAPD_COMMIT" REQUIRE_DASHBOARD=1 cargo build --locked --profile dist --bins \
    && install -D -t /out target/dist/mmapd target/dist/mmapctl \
    && install -d -m 0700 /out/data

# No shell, package manager or HEALTHCHECK. Probe /livez and /readyz from outside, or run `mmapctl
# status` in the container.
FROM gcr.io/distroless/cc-debian12:nonroot
LABEL org.opencontainers.image.title="mmapd" \
      org.opencontainers.image.description="A distributed, strongly consistent key-value store served over plain HTTP" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY --from=build /out/mmapd /out/mmapctl /usr/local/bin/
# A new volume inherits this directory's owner and mode.
COPY --from=build --chown=65532:65532 /out/data /var/lib/mmapd
# The node listens on all interfaces, so it needs MMAPD_AUTH__TOKENS and MMAPD_AUTH__PEER_SECRET, or
# MMAPD_AUTH__OPEN=true if only trusted clients can reach the port.
ENV MMAPD_NODE__LISTEN=0.0.0.0:3001 \
    MMAPD_STORAGE__DB=/var/lib/mmapd/db.mmapd \
    MMAPD_STORAGE__LOG=/var/lib/mmapd/log
USER 65532:65532
WORKDIR /var/lib/mmapd
VOLUME /var/lib/mmapd
EXPOSE 3001
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/mmapd"]
