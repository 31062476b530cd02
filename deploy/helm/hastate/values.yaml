# SPDX-License-Identifier: Apache-2.0
# See docs/kubernetes.md. values-vllm.yaml is a complete example.

# Number of pods, 3 or 5. Change it with helm upgrade, which also removes the members that leave.
replicas: 3

# Prefix of all names. Empty: the release name.
fullnameOverride: ""
clusterDomain: cluster.local

# The image with hanode and hactl. An init container copies both into the model server's container.
image:
  repository: ghcr.io/hastate/hastate
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The model server, which hanode starts. It should listen on 127.0.0.1, so that clients must use a gate.
server:
  # Set image, command and instance together. Empty: a small example server from the hastate image.
  image: ""
  # The whole command line. The image's entrypoint is not used.
  command: []
  pullPolicy: IfNotPresent
  # An entry of instances in hanode.yaml: kind (see hactl preset list), target, standby, and so on.
  # For example: {kind: sglang, target: "http://127.0.0.1:30000"}
  instance: {}
  # Time between SIGTERM and SIGKILL for the server. The pod's grace period follows from it.
  stopTimeoutSeconds: 10
  # Time for the model to load and the node to join, after which the container is restarted.
  startTimeoutSeconds: 3600
  env: []
  envFrom: []
  # For hanode and the server together. Avoid a CPU limit: a throttled node loses its lease.
  resources:
    requests: {cpu: 500m, memory: 256Mi}
  volumeMounts: []
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    allowPrivilegeEscalation: false
    capabilities: {drop: [ALL]}
# More volumes of the pod, for server.volumeMounts.
volumes: []

# More keys of hanode.yaml (docs/reference/configuration.md). Those that the chart sets are refused.
config:
  gate:
    protect: true
    ignore_group_header: true

# Mutual TLS between nodes and for API clients. All pods share one node certificate.
tls:
  # secret: you create the Secret. certManager: cert-manager does. none: plaintext, so that
  # anyone who can reach a pod has full access.
  mode: secret
  # Secret with tls.crt, tls.key and ca.crt. Empty: NAME-tls.
  secretName: ""
  certManager:
    # An issuer of a dedicated CA that fills in ca.crt, such as {name: my-ca, kind: Issuer}.
    # Empty: the chart creates a CA and the Issuer NAME-ca.
    issuerRef: {}
    duration: 2160h

# The Service for clients. It selects the gates of all ready pods.
service:
  type: ClusterIP
  port: 8080
  annotations: {}
  # Secret with the tls.crt and tls.key that the gates present. Empty: plain HTTP.
  tlsSecretName: ""

# Time that a terminating pod keeps serving, so that Services and load balancers can drop it first.
shutdownDelaySeconds: 5
# Time that a restarted pod must be ready before a rolling update stops the next one. Keep it at
# least as long as cluster DNS caches a name, so that every peer has the pod's new address.
minReadySeconds: 30
livenessProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 3
# A pod stays in the Service without a Raft leader for as long as its gate can serve.
readinessProbe:
  httpGet: {path: "/readyz?gate=true", port: http}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 5

# One volume per pod. Scaling down deletes the volumes of the pods that leave; uninstalling keeps all.
persistence:
  size: 10Gi
  # Empty: the default class.
  storageClass: ""

# required: one pod per topology domain. preferred: pods may share one, and then fail together.
antiAffinity:
  mode: required
  topologyKey: kubernetes.io/hostname
nodeAffinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
runtimeClassName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Lets a node drain evict one pod at a time.
podDisruptionBudget:
  enabled: true

# The account has no permissions. Annotate it for a cloud role that may write backups.
serviceAccount:
  annotations: {}

# Scheduled backups (docs/backups.md). Set either s3.url or existingClaim.
backup:
  enabled: false
  every: 1h
  keep: 24
  # Such as 30d. Empty: no limit.
  maxAge: ""
  # age public keys to encrypt to.
  recipients: []
  # A ReadWriteMany claim that all pods mount.
  existingClaim: ""
  s3:
    # s3://BUCKET/PREFIX
    url: ""
    endpoint: ""
    region: ""
    # Secret with an AWS shared credentials file under the key "credentials".
    credentialsSecretName: ""

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
