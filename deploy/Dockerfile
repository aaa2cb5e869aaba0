# Build from the repository root, with BuildKit:
#
#   docker build -f deploy/Dockerfile --build-arg LOCKGATE_BUILD_ID="$(git rev-parse --short=8 HEAD)" -t lockgate:0.7.0 .

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The build context has no Git directory. Without this argument, the build id is "unknown".
ARG LOCKGATE_BUILD_ID
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target,sharing=locked \
    cargo build --release --locked \
    && install -m 755 target/release/lockgate /lockgate

FROM debian:bookworm-slim
# The CA certificates verify identity providers; curl runs the health check.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/*
# A new named volume inherits the owner of its mount point.
RUN groupadd --gid 10001 lockgate \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/lockgate --shell /usr/sbin/nologin lockgate \
    && install -d -o 10001 -g 10001 /var/lib/lockgate /etc/lockgate
COPY --from=build /lockgate /usr/local/bin/lockgate
COPY LICENSE /usr/share/doc/lockgate/LICENSE

# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
ENV LOCKGATE_DATA_DIR=/var/lib/lockgate/data \
    LOCKGATE_LISTEN=0.0.0.0:7400 \
    LOCKGATE_ADMIN_LISTEN=0.0.0.0:7480 \
    LOCKGATE_PRINT_ADMIN_KEY=off
VOLUME /var/lib/lockgate
EXPOSE 7400 7401 7480
HEALTHCHECK --interval=5s --timeout=3s --start-period=5m \
    CMD ["curl", "--fail", "--silent", "--noproxy", "*", "http://127.0.0.1:7480/v1/system/ready"]
ENTRYPOINT ["lockgate"]
CMD ["server"]
