# SPDX-License-Identifier: Apache-2.0
# Three nodes on one machine, each with a gate and a small example model server:
#
#   make image
#   docker compose -f deploy/container/compose.yaml up -d --wait
#   docker compose -f deploy/container/compose.yaml exec n1 hactl status
#   curl 127.0.0.1:8081/v1/chat/completions -d '{"messages": [{"role": "user", "content": "Hello"}]}'
#
# Any gate works (8081 to 8083), also after `docker compose kill` of the primary's node.
# This is for trying hastate: it has no TLS and no keys. examples/ has Compose files for real hosts.

x-node: &node
  image: ${HASTATE_IMAGE:-localhost/hastate:dev}
  command:
    - run
    - --data-dir=/var/lib/hanode
    - --listen=0.0.0.0:7001
    - --gate-listen=0.0.0.0:8080
    - --http-listen=0.0.0.0:7101
    - --allow-plaintext
    - --gate-open
    - --bootstrap-expect=3
    - --join=n1:7001,n2:7001,n3:7001
    - --instance-kind=grpc
    - --instance-target=127.0.0.1:9001
    - --instance-address=127.0.0.1:9000
    - --
    - hanode
    - textserver
    - --hastate=127.0.0.1:7001
  healthcheck:
    test: [CMD, hactl, primary]
    interval: 5s
    start_period: 30s
  restart: unless-stopped
  stop_grace_period: 180s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  n1:
    <<: *node
    environment: {HANODE_NODE_ID: n1, HANODE_ADVERTISE: "n1:7001"}
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["n1:/var/lib/hanode"]
  n2:
    <<: *node
    environment: {HANODE_NODE_ID: n2, HANODE_ADVERTISE: "n2:7001"}
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["n2:/var/lib/hanode"]
  n3:
    <<: *node
    environment: {HANODE_NODE_ID: n3, HANODE_ADVERTISE: "n3:7001"}
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["n3:/var/lib/hanode"]

volumes:
  n1:
  n2:
  n3:
