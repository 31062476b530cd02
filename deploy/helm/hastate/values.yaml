# SPDX-License-Identifier: Apache-2.0
# See docs/kubernetes.md. values-vllm.yaml and values-ollama.yaml are complete examples.

# Number of pods with a model server: 3 or 5, or 2 or 4 with a witness. Change it with helm upgrade,
# which also removes the members that leave.
replicas: 3

# One more pod that votes and has a gate, but no model server. It has its own placement.
witness:
  enabled: false
  # The gate may buffer 512Mi. If you set limits.memory, it buffers at most a quarter of that.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  nodeAffinity: {}
  nodeSelector: {}
  tolerations: []

# A small Deployment that replaces outdated pods only when the cluster can spare them. It needs a Role.
updater:
  # auto or true: on. false: Kubernetes replaces pods, even while one is down.
  enabled: auto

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

# The model server, which hanode starts. It must listen on 127.0.0.1, so that clients must use a gate.
server:
  # Accept a command or a variable with 0.0.0.0, as when a NetworkPolicy closes the server's port.
  allowExposed: false
  # Set image, command and instance together. Empty: a small example server from the hastate image.
  image: ""
  # The whole command line. The image's entrypoint is not used.
  command: []
  pullPolicy: IfNotPresent
  # An entry of instances in hanode.yaml: kind (see hactl preset list), target, standby, and so on.
  # For example: {kind: sglang, target: "http://127.0.0.1:30000"}
  # A stateful Go or Python server: {kind: grpc, target: "127.0.0.1:9101", address: "127.0.0.1:8000"}
  instance: {}
  # Time between SIGTERM and SIGKILL for the server. The pod's grace period follows from it.
  stopTimeoutSeconds: 10
  # Time for the model to load and the node to join, after which the container is restarted.
  startTimeoutSeconds: 3600
  env: []
  envFrom: []
  # For hanode and the server together: add the server's memory to the 1Gi for hanode.
  # Avoid a CPU limit: a throttled node loses its lease.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  volumeMounts: []
  # A writable, temporary HOME for a user other than root, unless env sets one. Empty: the image's.
  home: /home/hastate
  # Where the platform assigns IDs, set runAsUser and podSecurityContext.fsGroup to null.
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
    # This is hanode's default for an inference server. Here it applies to a server of your own too.
    protect: true
    ignore_group_header: true

# Mutual TLS between nodes and for API clients. All pods share one node certificate.
tls:
  # secret: you create the Secret. certManager: cert-manager does. none: plaintext, so that
  # anyone who can reach a pod has full access.
  mode: secret
  # Secret with tls.crt, tls.key and ca.crt. Empty: NAME-tls.
  secretName: ""
  # Secret with the tls.crt and tls.key of a stateful server, for the role app and its group. With
  # certManager, the chart issues it, by default as NAME-server.
  serverSecretName: ""
  certManager:
    # An issuer of a dedicated CA that fills in ca.crt, such as {name: my-ca, kind: Issuer}.
    # Empty: the chart creates a CA and the Issuer NAME-ca.
    issuerRef: {}
    duration: 2160h
    # Also issue the Secret NAME-app-gate, for gates that run as sidecars of applications.
    appGate: false

# The Service for clients. It selects the gates of all ready pods.
service:
  type: ClusterIP
  port: 8080
  annotations: {}
  # Secret with the tls.crt and tls.key that the gates present. Empty: plain HTTP.
  tlsSecretName: ""
  # Secret whose entry "keys" has the clients' API keys, one "NAME: KEY" per line.
  apiKeysSecretName: ""
  # Do without that Secret: anyone who reaches a pod can use the model.
  open: false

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
# The disruption budget counts ready pods, so a pod without a working model server is not ready.
# If no pod is healthy, the gates stay in the Service.
readinessProbe:
  httpGet: {path: "/readyz?budget=true", port: http}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 5

# One volume per pod. Scaling down deletes the volumes of the pods that leave; uninstalling keeps all.
persistence:
  size: 10Gi
  # Empty: the default class.
  storageClass: ""

# A volume at /models, so that downloads neither slow down nor fill the Raft log's. Set one of size,
# for a volume per pod, and existingClaim, for one that all share.
models:
  size: ""
  storageClass: ""
  # With size: the volume lasts only as long as its pod. Only such a volume can be added after the install.
  ephemeral: false
  existingClaim: ""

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

# Scheduled backups (docs/recovery.md). Set either s3.url or existingClaim.
backup:
  enabled: false
  every: 1h
  keep: 24
  # Such as 30d. Empty: no limit.
  maxAge: ""
  # age public keys to encrypt to.
  recipients: []
  # Do without them.
  unencrypted: false
  # A ReadWriteMany claim that all pods mount.
  existingClaim: ""
  s3:
    # s3://BUCKET/PREFIX
    url: ""
    endpoint: ""
    region: ""
    # Secret with an AWS shared credentials file under the key "credentials".
    credentialsSecretName: ""
    # false: the file is AWS_SHARED_CREDENTIALS_FILE, for the model server too. true: backups use its
    # default profile, and the AWS_* credentials are left to the model server.
    credentialsForBackupsOnly: false

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # Also scrape each model server's own metrics, as the job NAME-server.
  server: false
  interval: 15s
  labels: {}
