# SPDX-License-Identifier: Apache-2.0
# On top of values.yaml: a cold standby, a witness, the recommended gate, and a user that no image knows.
replicas: 2
witness: {enabled: true}
server:
  instance: {standby: cold}
  securityContext: {runAsUser: null}
podSecurityContext: {runAsUser: 1000680000, fsGroup: 1000680000}
models: {size: 1Gi}
service: {apiKeysSecretName: api-keys}
config:
  gate: {resume: always, balance: spread, warm: true}
