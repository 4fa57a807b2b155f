# A three-node development cluster. It has one machine and disk, so do not use it in production.
#
#     docker compose -f deploy/compose.yaml up --build --detach
#     curl http://127.0.0.1:3001/v1/cluster
#
# The image has no health check. Wait for readiness from outside:
#
#     curl -fsS --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:3001/readyz

name: mmapd

x-node: &node
  # No `image`: concurrent builds of one tag can fail with containerd's image store.
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  # A misconfigured node exits with 78 and is restarted with backoff.
  restart: unless-stopped
  # http.drain_timeout is 10 s, then the files are synced.
  stop_grace_period: 30s
  networks: [mmapd]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 16384

x-environment: &environment
  MMAPD_CLUSTER__NAME: compose
  # No authentication: the network is private, and the ports are published on loopback only.
  MMAPD_AUTH__OPEN: "true"
  # A node with an empty volume bootstraps with the others, or replaces its former self.
  MMAPD_CLUSTER__AUTOMATIC: "true"
  # The same list everywhere; each node finds itself in it by its ID.
  MMAPD_PEERS: 1=http://node1:3001,2=http://node2:3001,3=http://node3:3001

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      MMAPD_NODE__ID: "1"
    ports: ["127.0.0.1:3001:3001"]
    volumes: ["node1:/var/lib/mmapd"]

  node2:
    <<: *node
    environment:
      <<: *environment
      MMAPD_NODE__ID: "2"
    ports: ["127.0.0.1:3002:3001"]
    volumes: ["node2:/var/lib/mmapd"]

  node3:
    <<: *node
    environment:
      <<: *environment
      MMAPD_NODE__ID: "3"
    ports: ["127.0.0.1:3003:3001"]
    volumes: ["node3:/var/lib/mmapd"]

networks:
  mmapd:

volumes:
  node1:
  node2:
  node3:
