# SPDX-License-Identifier: Apache-2.0
# vLLM with one GPU per pod: helm install llm deploy/helm/hastate -f deploy/helm/hastate/values-vllm.yaml
server:
  image: vllm/vllm-openai:v0.18.1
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
    # On the pod's volume, so that a restart does not download the model again.
    - {name: HF_HOME, value: /var/lib/hanode/huggingface}
    - name: HF_TOKEN
      valueFrom:
        secretKeyRef: {name: huggingface, key: token, optional: true}
  resources:
    requests: {cpu: "4", memory: 24Gi}
    limits: {nvidia.com/gpu: 1}
  volumeMounts:
    - {name: shm, mountPath: /dev/shm}
  # The image runs as root. SYS_NICE lets hanode keep its lease while all cores are busy; remove it
  # in a namespace that enforces the baseline Pod Security Standard.
  securityContext:
    runAsNonRoot: false
    runAsUser: 0
    capabilities: {drop: [ALL], add: [SYS_NICE]}
volumes:
  - name: shm
    emptyDir: {medium: Memory, sizeLimit: 8Gi}
tolerations:
  - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
persistence:
  size: 60Gi
