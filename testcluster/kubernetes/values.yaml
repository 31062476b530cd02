# SPDX-License-Identifier: Apache-2.0
# The release of TestKubernetes: a fake vLLM in an image without hanode or a shell.
image: {repository: localhost/hastate, tag: test, pullPolicy: Never}
server:
  image: localhost/fakeengine:test
  pullPolicy: Never
  # It loads for longer than a pod's replacement takes, so an update that does not wait causes an outage.
  command: [/fakeengine, -dialect, vllm, -models, test, -load-time, 10s, -control, "0.0.0.0:8099"]
  instance: {kind: vllm, target: "http://127.0.0.1:8000"}
  resources:
    requests: {cpu: 300m, memory: 64Mi}
# A server that a test crashes stays down.
config: {child: {crashes: 1}}
antiAffinity: {mode: preferred}
backup: {enabled: true, existingClaim: backups}
# All pods share one DNS cache here, so a pod that is ready is known to all.
minReadySeconds: 5
