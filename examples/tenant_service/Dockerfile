# One image for the controllers, the workers and the routers; see README.md in this directory.
# Build it in the root of the repository:
#
#   docker build --file examples/tenant_service/Dockerfile --tag tenant-service .

FROM docker.io/library/rust:1.100-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release --manifest-path examples/tenant_service/Cargo.toml --target-dir target

# Health checks, backups and recoveries need the `quorate` binary.
RUN cargo build --locked --release --package quorate-cli --bin quorate

FROM docker.io/library/debian:bookworm-slim

# The client of S3 needs the public certificate authorities.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /source/target/release/tenant-service /source/target/release/quorate /usr/local/bin/
RUN install --directory --owner 1000 --group 1000 --mode 0750 /var/lib/tenant-service
USER 1000:1000
EXPOSE 8080

ENTRYPOINT ["tenant-service"]
CMD ["local", "--directory=/var/lib/tenant-service", "--listen=0.0.0.0:8080"]
