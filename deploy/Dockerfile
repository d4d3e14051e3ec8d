# A controller that takes its settings from KAFKA_* variables; see docs/operations/running.md.
# Build it in the root of the repository:
#
#   docker build --file deploy/Dockerfile --tag quorate .

FROM docker.io/library/rust:1.100-slim-bookworm AS build
WORKDIR /source
COPY . .
ENV CARGO_PROFILE_DIST_STRIP=debuginfo
RUN cargo build --locked --profile dist --package quorate-cli --bin quorate

# The shell is needed for the health check of Compose, and to move directories in a recovery.
FROM docker.io/library/debian:bookworm-slim

# The image apache/kafka has the same user id, so either can use the other's volume. A new volume gets this owner.
RUN install --directory --owner 1000 --group 1000 --mode 0750 /var/lib/quorate
COPY --from=build /source/target/dist/quorate /usr/local/bin/quorate
USER 1000:1000

# KAFKA_LOG_DIRS and KAFKA_METADATA_LOG_DIR take precedence over this one, so any of the three overrides it.
ENV KAFKA_LOG_DIR=/var/lib/quorate
VOLUME ["/var/lib/quorate"]
EXPOSE 9093 9404

ENTRYPOINT ["quorate"]
CMD ["start"]
