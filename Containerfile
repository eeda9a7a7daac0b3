# One image for every Tallystick process. See docs/operations/containers.md.
# tests/e2e/test_container.py performs these steps, and supports only the instructions used here.
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS system
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates libgomp1 python3 tini \
    && rm -rf /var/lib/apt/lists/*

FROM system AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev python3-dev python3-venv \
    && python3 -m venv /opt/tallystick
COPY requirements/image.lock /src/requirements/image.lock
RUN /opt/tallystick/bin/pip install --no-cache-dir --require-hashes --only-binary :all: \
    -r /src/requirements/image.lock
COPY . /src
# The C modules are optional for pip, so check that they were compiled.
RUN /opt/tallystick/bin/pip install --no-cache-dir --no-index --no-build-isolation \
    "/src[books,cache,events,fraud,iso,node,pkcs11]" \
    && /opt/tallystick/bin/python -c "import tallystick.network.wire._hashing, \
    tallystick.network.proofs._state_map, tallystick.node.storage._entries, \
    tallystick.node.storage._rows"

FROM system
COPY --from=build /opt/tallystick /opt/tallystick
RUN groupadd --gid 10001 tallystick \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/tallystick --no-create-home \
    --shell /usr/sbin/nologin tallystick \
    && install -d -m 700 -o 10001 -g 10001 /var/lib/tallystick \
    && install -d /etc/tallystick /run/secrets
ENV PATH=/opt/tallystick/bin:/usr/bin:/bin LANG=C.UTF-8 HOME=/var/lib/tallystick
# A numeric id lets Kubernetes check `runAsNonRoot`.
USER 10001:10001
WORKDIR /var/lib/tallystick
# tini forwards signals, and reaps the worker processes of a server that was killed.
ENTRYPOINT ["tini", "--", "tallystick"]
CMD ["--help"]
