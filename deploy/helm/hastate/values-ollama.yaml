# SPDX-License-Identifier: Apache-2.0
# Ollama on two GPUs, and a witness: helm install llm deploy/helm/hastate -f deploy/helm/hastate/values-ollama.yaml
replicas: 2
witness:
  enabled: true
server:
  image: ollama/ollama:0.24.0
  # Only a running server can pull the model.
  command:
    - /bin/sh
    - -c
    - until ollama show "$0" >/dev/null 2>&1 || ollama pull "$0"; do sleep 5; done & exec ollama serve
    - &model qwen2.5:7b
  instance:
    kind: ollama
    target: http://127.0.0.1:11434
    model: *model
  env:
    # The image listens on all interfaces, which would let clients bypass the gates.
    - {name: OLLAMA_HOST, value: "127.0.0.1:11434"}
    - {name: OLLAMA_MODELS, value: /models/ollama}
    - {name: OLLAMA_KEEP_ALIVE, value: "-1"}
    - {name: OLLAMA_NUM_PARALLEL, value: "4"}
  resources:
    requests: {cpu: "4", memory: 16Gi}
    limits: {nvidia.com/gpu: 1}
tolerations:
  - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
models:
  size: 60Gi
service:
  apiKeysSecretName: api-keys
config:
  gate:
    # Remove this to keep one server at a time.
    balance: spread
    warm: true
