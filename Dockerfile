# Builds Tombolo's image on any host with Docker, also on a Mac:
#
#     docker build --tag localhost/tombolo:0.8.0 .
#
# On Debian, `make dist` builds a smaller image, without a shell, and needs no container engine.
FROM rust:1.100.1-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked --package tombolo

FROM debian:bookworm-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /source/LICENSE /usr/share/doc/tombolo/
COPY --from=build /source/target/dist/tombolo /usr/local/bin/
ENV GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=1000000
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/tombolo"]
