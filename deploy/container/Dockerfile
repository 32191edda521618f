# syntax=docker/dockerfile:1
# The image of a node, with the command line. Build it in the top directory of the source tree:
#
#     docker build -f deploy/container/Dockerfile -t gorilla .
#
# To move to another Python, replace the tag and its digest:
#
#     docker buildx imagetools inspect docker.io/library/python:3.13-slim-trixie
FROM docker.io/library/python:3.13.18-slim-trixie@sha256:e48f59cdba69a3cbd9ed2cf0f348d90d45a8d350d98134cf1070bc106ee9ed90 AS python

FROM python AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /build

# Every package of the lock files, checked against its hash. Only pysyncobj has no wheel; it is plain
# Python, so no compiler is needed. An isolated build would fetch a setuptools that is not locked.
COPY deploy/lock/build.txt deploy/lock/runtime.txt deploy/lock/tracing.txt ./
RUN pip install --require-hashes --only-binary=:all: --requirement=build.txt \
 && pip wheel --require-hashes --no-build-isolation --only-binary=:all: --no-binary=pysyncobj \
        --wheel-dir=wheels --requirement=runtime.txt --requirement=tracing.txt

# The project itself is built with the packages of the lock files, too. The environment that is kept
# gets what the project needs to run, and neither pip nor what built it.
COPY . source
# For nodes that send traces: --build-arg EXTRAS=server,cli,tracing
ARG EXTRAS=server,cli
# There are no other versions here than those of the lock files.
# hadolint ignore=DL3013
RUN python -m venv builder \
 && builder/bin/pip install --no-index --find-links=wheels --requirement=source/deploy/lock/build.in \
 && builder/bin/pip wheel --no-index --no-deps --no-build-isolation --wheel-dir=wheels ./source \
 && python -m venv --without-pip /srv/gorilla \
 && pip --python=/srv/gorilla/bin/python install --no-index --find-links=wheels \
        "gorilla-lock[$EXTRAS]" \
 && install -m 0755 source/deploy/container/probe.py /srv/gorilla/bin/gorilla-probe \
 && install -d -m 0700 -o 10001 -g 10001 /data

FROM python
LABEL org.opencontainers.image.title="Gorilla" \
      org.opencontainers.image.description="A distributed lock service" \
      org.opencontainers.image.licenses="MIT"
COPY --from=build /srv/gorilla /srv/gorilla
# A new volume that is mounted here gets the owner of this directory.
COPY --from=build --chown=10001:10001 /data /var/lib/gorilla
ENV PATH=/srv/gorilla/bin:$PATH \
    HOME=/var/lib/gorilla \
    GORILLA_NODE_DATA_DIR=/var/lib/gorilla
USER 10001:10001
WORKDIR /var/lib/gorilla
# 4000: REST API and web page. 4100: the other nodes; keep it private.
EXPOSE 4000 4100
HEALTHCHECK --interval=10s --timeout=5s --start-period=10s --retries=6 CMD ["gorilla-probe"]
ENTRYPOINT ["gorillad"]
CMD ["run"]
