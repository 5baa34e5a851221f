# One Squall node. In the repository's root, after `make deb`:
#
#   docker build -t squall --build-context packages=target/dist packaging/container
ARG BASE=debian:13-slim
# hadolint ignore=DL3006
FROM $BASE

# `kvctl backup` verifies the certificate of an S3 service with ca-certificates. `pod` needs curl
# and jq.
# hadolint ignore=DL3008
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl jq \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/*

# The user has a fixed number, so that volumes stay readable across images.
RUN --mount=from=packages,type=bind,target=/packages \
    useradd --uid 7379 --user-group --no-log-init --home-dir /var/lib/squall \
        --shell /usr/sbin/nologin squall \
    && dpkg --install /packages/"$(dpkg --print-architecture)"/squall-*.deb \
    && chmod 0755 /etc/squall \
    && ln -sf /tmp/cluster.conf /etc/squall/cluster.conf
COPY entrypoint pod /usr/local/bin/

USER 7379:7379
VOLUME /var/lib/squall
EXPOSE 7001 7379 7479 7579 26379
HEALTHCHECK --interval=10s --timeout=10s --start-period=5m CMD ["entrypoint", "health"]
ENTRYPOINT ["entrypoint"]
CMD ["node"]
