# docker build -t flowstone .
#
# The steps are those of `make image`. The result has no base image, and is for the processor that the build runs on.

# Any Debian 12 with make, Python and Rust.
ARG RUST_IMAGE=rust:1.100-bookworm

FROM ${RUST_IMAGE} AS build
# A directory of the build context with flowstone and flowstoned. Without it, they are compiled.
ARG IMAGE_PROGRAMS
WORKDIR /usr/src/flowstone
COPY . .
RUN make image IMAGE_ROOT=/image

FROM scratch
COPY --from=build /image /
# packaging/build_image.py has the same settings. A test compares them.
USER 1000
ENV PATH=/usr/bin:/opt/kafka/bin
ENV FLOWSTONE_READY_LINE="Kafka Server started (Flowstone). Transitioning from RECOVERY to RUNNING"
ENV KAFKA_CONF_FILE=/opt/bitnami/kafka/config/server.properties
EXPOSE 9092
VOLUME /var/lib/kafka/data
LABEL org.opencontainers.image.title="Flowstone" org.opencontainers.image.description="Kafka-compatible event broker for bare-metal servers"
CMD ["/etc/kafka/docker/run"]
