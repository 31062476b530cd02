# SPDX-License-Identifier: Apache-2.0
# An application with a gate beside it. Copy app-gate and client-key from `hactl init` next to this file, and run:
#
#   GATE_USER=$(id -u) GATE_API_KEY=$(cat client-key) APP_IMAGE=your/application docker compose up -d

services:
  gate:
    image: ${HASTATE_IMAGE:-localhost/hastate:dev}
    # The port has no TLS, so it is not published: it is for the containers of this project.
    command: [gate, /etc/hanode-gate, "--listen=0.0.0.0:7080", --allow-plaintext]
    user: ${GATE_USER:?set it to the ID of the user who owns app-gate}
    volumes: ["./app-gate:/etc/hanode-gate:ro"]
    restart: unless-stopped
    stop_grace_period: 610s # running requests get 10 minutes
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  app:
    image: ${APP_IMAGE:?set it to the image of your application}
    depends_on: [gate]
    environment:
      OPENAI_BASE_URL: http://gate:7080/v1
      OPENAI_API_KEY: ${GATE_API_KEY:?set it to the key in client-key}
