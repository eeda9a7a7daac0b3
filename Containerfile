# One image for every Tallystick process. See docs/operations/install.md.
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS system
# dpkg needs the sbin folders, also when a derived image installs a package.
ENV PATH=/opt/tallystick/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# `books backup` and `books restore` run PostgreSQL's client programs.
RUN apt-get update \
    && apt-get install -y --no-install-recommends \
    ca-certificates libgomp1 postgresql-client python3-venv tini \
    && rm -rf /var/lib/apt/lists/* \
    && python3 -m venv /opt/tallystick
COPY requirements/image.lock /opt/tallystick/image.lock
# uv is several times as fast as pip, but does not read pip's settings, such as a private index.
# Python cannot cache bytecode on a read-only root, so it is compiled here. Of the large libraries,
# only the modules that the servers import are compiled.
RUN cd /opt/tallystick \
    && options="--no-cache-dir --require-hashes --only-binary :all:" \
    && sed -n '/^uv==/,/[^\\]$/p' image.lock | pip install $options -r /dev/stdin \
    && { uv pip install --python bin/python --system-certs $options -r image.lock \
    || pip install --no-compile $options -r image.lock; } \
    && uv pip uninstall --no-cache --python bin/python uv \
    && python -W ignore -m compileall -qq -j 0 lib -x \
    '/(SelfTest|mssql|mysql|narwhals|numpy|oracle|pygments|scipy|setuptools|testing|tests)/' \
    && python -c "import lightgbm, rich.syntax"

FROM system AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev python3-dev
COPY . /src
RUN pip install --no-cache-dir --no-compile --no-index --no-build-isolation --root /staging \
    "/src[books,cache,events,fraud,iso,node,pkcs11,tracing]"

FROM system
COPY --from=build /staging/opt/tallystick /opt/tallystick
# buildah's COPY rounds modification times, which would invalidate bytecode from the build stage.
# The C modules are optional for pip, so check that they were compiled.
RUN python -m compileall -q -j 0 /opt/tallystick/lib/python3*/site-packages/tallystick \
    && python -c "import tallystick.network.wire._hashing, tallystick.network.proofs._state_map, \
    tallystick.node.storage._entries, tallystick.node.storage._rows, \
    tallystick.services.fraud.screening._name_search" \
    && groupadd --gid 10001 tallystick \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/tallystick --no-create-home \
    --shell /usr/sbin/nologin tallystick \
    && install -d -m 700 -o 10001 -g 10001 /var/lib/tallystick \
    && install -d /etc/tallystick /run/secrets
ENV LANG=C.UTF-8 HOME=/var/lib/tallystick
# A numeric id lets Kubernetes check `runAsNonRoot`.
USER 10001:10001
WORKDIR /var/lib/tallystick
# tini forwards signals, and reaps the worker processes of a server that was killed.
ENTRYPOINT ["tini", "--", "tallystick"]
CMD ["--help"]
