# SPDX-License-Identifier: Apache-2.0
{{- $name := include "hastate.name" . }}
{{- $server := .Values.server }}
{{- if ne (empty $server.image) (empty $server.command) }}
{{- fail "set server.image and server.command together: hanode starts the server, so the image's entrypoint is not used" }}
{{- end }}
{{- if and (or $server.image $server.instance) (not (and $server.image $server.instance $server.instance.kind)) }}
{{- fail "set server.image, server.instance.kind and server.instance.target together" }}
{{- end }}
{{- range $key, $_ := include "hastate.selector" . | fromYaml }}
{{- if hasKey ($.Values.podLabels | default dict) $key }}
{{- fail (printf "podLabels must not set %s, which selects the pods" $key) }}
{{- end }}
{{- end }}
{{- $backupClaim := .Values.backup.existingClaim }}
{{- $s3Secret := .Values.backup.s3.credentialsSecretName }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # No pod is ready before a quorum runs.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  # A removed member cannot rejoin with its old data.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  selector:
    matchLabels: {{- include "hastate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "hastate.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include "hastate.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      # A Service named vllm would otherwise set VLLM_PORT, which vLLM reads.
      enableServiceLinks: false
      # The delay, the longest drain (60 s), the handoff (5 s), the server's stop (plus 5 s), and 5 s to spare.
      terminationGracePeriodSeconds: {{ add .Values.shutdownDelaySeconds 60 5 $server.stopTimeoutSeconds 5 5 }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" "runtimeClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (include "hastate.selector" . | fromYaml)) }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity.mode "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $term }}}
          {{- end }}
      initContainers:
        - name: copy-hanode
          {{- include "hastate.toolContainer" . | nindent 10 }}
          args: [copy, /hastate]
          volumeMounts:
            - {name: hastate, mountPath: /hastate}
      containers:
        - name: server
          image: {{ $server.image | default (include "hastate.image" .) | quote }}
          imagePullPolicy: {{ ternary .Values.image.pullPolicy $server.pullPolicy (empty $server.image) }}
          command:
            - /hastate/hanode
            - run
            - --config=/etc/hanode/config/hanode.yaml
            - --node-id=$(POD_NAME)
            - --advertise=$(POD_NAME).{{ include "hastate.domain" . }}:7001
            # The IP address, so that requests never wait for a DNS cache. The brackets are for IPv6.
            - --gate-advertise=[$(POD_IP)]:8080
            - --
          args: {{ $server.command | default (list "/hastate/hanode" "textserver") | toJson }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: HANODE_BOOTSTRAP_EXPECT
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: bootstrap-expect}}
            - {name: HACTL_CONFIG, value: /etc/hanode/config/hactl.yaml}
            {{- if $s3Secret }}
            - {name: HANODE_S3_CREDENTIALS_FILE, value: /etc/hanode/s3/credentials}
            {{- end }}
            {{- with $server.env }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- range $key, $value := pick $server "envFrom" "resources" "securityContext" }}
          {{- if $value }}
          {{ $key }}: {{ toJson $value }}
          {{- end }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7001}
            - {name: http, containerPort: 7101}
            - {name: gate, containerPort: 8080}
          # Holds a rolling update until the model has loaded. Afterward, the gate stays in the
          # Service even while its own model server is down.
          startupProbe:
            httpGet: {path: "/readyz?instances=true", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div (add1 $server.startTimeoutSeconds) 2 }}
          livenessProbe: {{ toJson .Values.livenessProbe }}
          readinessProbe: {{ toJson .Values.readinessProbe }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ int .Values.shutdownDelaySeconds }}}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: hastate, mountPath: /hastate, readOnly: true}
            - {name: data, mountPath: /var/lib/hanode}
            - {name: config, mountPath: /etc/hanode/config, readOnly: true}
            {{- if ne .Values.tls.mode "none" }}
            - {name: tls, mountPath: /etc/hanode/tls, readOnly: true}
            {{- end }}
            {{- if .Values.service.tlsSecretName }}
            - {name: gate-tls, mountPath: /etc/hanode/gate-tls, readOnly: true}
            {{- end }}
            {{- if $s3Secret }}
            - {name: s3, mountPath: /etc/hanode/s3, readOnly: true}
            {{- end }}
            {{- if $backupClaim }}
            - {name: backups, mountPath: /var/backups/hanode}
            {{- end }}
            {{- with $server.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: hastate, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if ne .Values.tls.mode "none" }}
        - {name: tls, secret: {secretName: {{ include "hastate.tlsSecret" . | quote }}}}
        {{- end }}
        {{- with .Values.service.tlsSecretName }}
        - {name: gate-tls, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with $s3Secret }}
        - {name: s3, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with $backupClaim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
