# SPDX-License-Identifier: Apache-2.0
# vLLM with one GPU per pod: helm install llm deploy/helm/hastate -f deploy/helm/hastate/values-vllm.yaml
server:
  image: vllm/vllm-openai:v0.36.0
  command:
    - vllm
    - serve
    - Qwen/Qwen2.5-7B-Instruct
    - --host=127.0.0.1
    - --port=8000
    - --shutdown-timeout=30
  instance:
    kind: vllm
    target: http://127.0.0.1:8000
  # Longer than --shutdown-timeout.
  stopTimeoutSeconds: 35
  env:
    # So that a restart neither downloads nor compiles the model again.
    - {name: HF_HOME, value: /models/huggingface}
    - {name: VLLM_CACHE_ROOT, value: /models/vllm}
    - name: HF_TOKEN
      valueFrom:
        secretKeyRef: {name: huggingface, key: token, optional: true}
  resources:
    requests: {cpu: "4", memory: 24Gi}
    limits: {nvidia.com/gpu: 1}
  volumeMounts:
    - {name: shm, mountPath: /dev/shm}
volumes:
  - name: shm
    emptyDir: {medium: Memory, sizeLimit: 8Gi}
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
# Takes effect with serviceMonitor.enabled.
serviceMonitor:
  server: true
# Makes the data of a release that ran as root accessible.
podSecurityContext:
  fsGroupChangePolicy: Always
