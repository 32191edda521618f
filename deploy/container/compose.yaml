# Three nodes on one machine, in containers; docs/operations/containers.md explains them. In the top
# directory of the source tree, run:
#
#     mkdir -m 0700 deploy/container/secrets &&
#         openssl rand -hex 32 > deploy/container/secrets/cluster
#     docker compose -f deploy/container/compose.yaml up --wait
#
# The nodes are then at http://127.0.0.1:4000, :4001 and :4002.
name: gorilla

x-node: &node
  image: gorilla
  pull_policy: never # n1 builds it; there is no such image on Docker Hub
  environment:
    # Name=http/peer. Clients on this machine use the published ports, the nodes each other's names.
    GORILLA_MEMBERS: >-
      n1=127.0.0.1:4000/n1:4100,
      n2=127.0.0.1:4001/n2:4100,
      n3=127.0.0.1:4002/n3:4100
    GORILLA_MEMBER_N1_BIND_HTTP: "*:4000"
    GORILLA_MEMBER_N2_BIND_HTTP: "*:4000"
    GORILLA_MEMBER_N3_BIND_HTTP: "*:4000"
    GORILLA_MEMBER_N1_BIND_PEER: "*:4100"
    GORILLA_MEMBER_N2_BIND_PEER: "*:4100"
    GORILLA_MEMBER_N3_BIND_PEER: "*:4100"
    GORILLA_CLUSTER_SECRET_FILE: /run/secrets/cluster
    # Without a database there are no snapshots and no history; locks work.
    GORILLA_DATABASE_URL: ${GORILLA_DATABASE_URL:-}
  secrets: [cluster]
  healthcheck:
    test: ["CMD", "gorilla-probe", "/_ready"]
    interval: 5s
    timeout: 5s
    retries: 12
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  init: true
  restart: unless-stopped
  # At least twice node.stop_deadline_s.
  stop_grace_period: 30s

services:
  n1:
    <<: *node
    # Only here: builds of the same tag run at once, and all but the first fail.
    pull_policy: build
    build:
      context: ../..
      dockerfile: deploy/container/Dockerfile
    command: [run, --node, n1]
    ports: ["127.0.0.1:4000:4000"]
    volumes: ["n1:/var/lib/gorilla"]
  n2:
    <<: *node
    command: [run, --node, n2]
    ports: ["127.0.0.1:4001:4000"]
    volumes: ["n2:/var/lib/gorilla"]
  n3:
    <<: *node
    command: [run, --node, n3]
    ports: ["127.0.0.1:4002:4000"]
    volumes: ["n3:/var/lib/gorilla"]

secrets:
  cluster:
    file: ./secrets/cluster

volumes:
  n1:
  n2:
  n3:
