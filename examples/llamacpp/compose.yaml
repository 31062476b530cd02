# llama.cpp and the hanode that keeps it available, in one container on each of three hosts.
#
# hanode starts the server, watches it, and restarts it if it fails: from another container it could not. Put the
# static hanode (see docs/reference/hosts.md) beside this file, certificates and api-keys into ./tls, the models into ./models, and
# the settings of the host into .env (see ../node.env.sample), then: docker compose up -d
#
# Clients ask port 8080 of any host: the gate there forwards to a ready server. The server itself listens on this host only.
# A primary that loses its lease is fenced at the gate, so its server keeps running as a hot standby.
#
# --metrics matters: without it hanode sees no steps of the engine, and cannot detect one that hangs or
# fails every request, unless you add --instance-canary-blind.

services:
  llamacpp:
    image: ghcr.io/ggml-org/llama.cpp:server-cuda
    # The other nodes and the clients use the addresses of the host.
    network_mode: host
    ipc: host
    # Takes care of the processes that the server leaves behind.
    init: true
    restart: always
    # hanode hands over first, and then ends the server.
    stop_grace_period: 180s
    env_file: .env
    # The image's own check requests port 8080 without TLS, which is the gate here and not the server.
    healthcheck:
      test: [CMD, curl, -f, "http://127.0.0.1:8000/health"]
      start_period: 10m
    # So that a host whose cores are all busy does not lose its lease.
    cap_add: [SYS_NICE]
    volumes:
      - ./hanode:/usr/local/bin/hanode:ro
      - ./tls:/etc/hanode:ro
      - ./models:/models:ro
      - data:/var/lib/hanode
    entrypoint:
      - /usr/local/bin/hanode
      - run
      - --data-dir=/var/lib/hanode
      - --listen=0.0.0.0:7001
      - --http-listen=0.0.0.0:7101
      - --gate-listen=0.0.0.0:8080
      - --gate-protect
      - --gate-ignore-group-header
      - --instance-kind=llamacpp
      - --instance-target=http://127.0.0.1:8000
      - --
    command:
      - /app/llama-server
      - --model
      - /models/model.gguf
      - --alias
      - model
      - --host
      - 127.0.0.1
      - --port
      - "8000"
      - --metrics
    deploy:
      resources:
        reservations:
          devices: [{driver: nvidia, count: all, capabilities: [gpu]}]

volumes:
  data:
