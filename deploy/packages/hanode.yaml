# SPDX-License-Identifier: Apache-2.0
# Configuration of hanode.service. `hanode config` prints every key, and
# `hanode config check -c /etc/hanode/hanode.yaml` validates this file.

# Unique name of this node. Required; it cannot change later.
node_id: ""
data_dir: /var/lib/hanode

# This host's addresses. The defaults are on loopback.
#listen: 10.0.0.1:7001
#http_listen: 10.0.0.1:7101

# Remove bootstrap_expect once the cluster exists.
#bootstrap_expect: 3
#join: [10.0.0.1:7001, 10.0.0.2:7001, 10.0.0.3:7001]

# Create certificates with `hactl cert`. The user hanode must be able to read them.
#tls: {cert: /etc/hanode/node.pem, key: /etc/hanode/node.key, ca: /etc/hanode/ca.pem}

# The proxy for clients of the model servers.
#gate:
#  listen: 10.0.0.1:8080
#  api_keys_file: /etc/hanode/api-keys
#  tls: {cert: /etc/hanode/node.pem, key: /etc/hanode/node.key}

#instances:
#  - kind: vllm
#    target: http://127.0.0.1:8000

# The model server, if hanode starts it. A GPU server needs the drop-in /usr/share/hastate/gpu.conf.
#child:
#  command: [/opt/vllm/bin/vllm, serve, /models/llama, --host, 127.0.0.1]
