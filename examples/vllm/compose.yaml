# vLLM and the hanode that keeps it available, in one container on each of three hosts.
#
# hanode starts the server, watches it, and restarts it if it fails: from another container it could not. Put the
# static hanode (see docs/reference/hosts.md) beside this file, certificates and api-keys into ./tls, the models into ./models, and
# the settings of the host into .env (see ../node.env.sample), then: docker compose up -d
#
# Clients ask port 8080 of any host: the gate there forwards to a ready server. The server itself listens on this host only.
# A primary that loses its lease is fenced at the gate, so its server keeps running as a hot standby.
# To free the GPU of a standby, add --instance-standby cold, or --instance-standby sleep with vLLM's --enable-sleep-mode
# and VLLM_SERVER_DEV_MODE=1. A failover then waits for the server to start or wake.
#
# --child-stop-timeout must be longer than vLLM's --shutdown-timeout, or hanode kills the server while it drains.

services:
  vllm:
    image: vllm/vllm-openai:v0.36.0
    # The other nodes and the clients use the addresses of the host.
    network_mode: host
    ipc: host
    # Takes care of the processes that the server leaves behind.
    init: true
    restart: always
    # hanode hands over first, and then ends the server.
    stop_grace_period: 210s
    env_file: .env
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
      - --instance-kind=vllm
      - --instance-target=http://127.0.0.1:8000
      - --child-stop-timeout=35s
      - --
    command:
      - vllm
      - serve
      - /models/llama-3.1-8b-instruct
      - --served-model-name
      - llama
      - --host
      - 127.0.0.1
      - --port
      - "8000"
      - --shutdown-timeout
      - "30"
    deploy:
      resources:
        reservations:
          devices: [{driver: nvidia, count: all, capabilities: [gpu]}]

volumes:
  data:
