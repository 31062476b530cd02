# Triton and the hanode that keeps it available, in one container on each of three hosts.
#
# hanode starts the server, watches it, and restarts it if it fails: from another container it could not. Put the
# static hanode (see docs/reference/hosts.md) beside this file, certificates and api-keys into ./tls, the models into ./models, and
# the settings of the host into .env (see ../node.env.sample), then: docker compose up -d
#
# Clients ask port 8080 of any host: the gate there forwards to a ready server. The server itself listens on this host only.
# A primary that loses its lease is fenced at the gate, so its server keeps running as a hot standby.
#
# hanode reads Triton's counters at port 8002. To load and unload models from outside, add
# --model-control-mode=explicit and --load-model=NAME; otherwise all in the repository are loaded at the start.

services:
  triton:
    image: nvcr.io/nvidia/tritonserver:25.08-py3
    # The other nodes and the clients use the addresses of the host.
    network_mode: host
    ipc: host
    # Takes care of the processes that the server leaves behind.
    init: true
    restart: always
    # hanode hands over first, and then ends the server.
    stop_grace_period: 180s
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
      - --instance-kind=triton
      - --instance-target=http://127.0.0.1:8000
      - --child-stop-timeout=15s
      - --
    command:
      - tritonserver
      - --model-repository=/models
      - --http-address=127.0.0.1
      - --http-port=8000
      - --grpc-address=127.0.0.1
      - --metrics-port=8002
      - --exit-timeout-secs=10
    deploy:
      resources:
        reservations:
          devices: [{driver: nvidia, count: all, capabilities: [gpu]}]

volumes:
  data:
