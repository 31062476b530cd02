{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}

{{- /*
The values of the witness's pod. It has its own placement and resources. Of the server's settings, it
keeps what hanode may need: the environment, and volumes with keys or configuration.
*/ -}}
{{- define "hastate.witnessValues" -}}
{{- $values := omit (toJson .Values | fromJson) "models" "runtimeClassName" -}}
{{- range list "nodeSelector" "nodeAffinity" "tolerations" }}{{ $_ := set $values . (get $.Values.witness .) }}{{ end -}}
{{- $volumes := list }}{{ $mounts := list -}}
{{- range $volume := .Values.volumes }}{{ if pick $volume "secret" "configMap" "projected" "csi" -}}
{{- $volumes = append $volumes $volume -}}
{{- range $.Values.server.volumeMounts }}{{ if eq .name $volume.name }}{{ $mounts = append $mounts . }}{{ end }}{{ end -}}
{{- end }}{{ end -}}
{{- $server := omit $values.server "image" "home" -}}
{{- $_ := set $server "volumeMounts" $mounts -}}
{{- $_ = set $server "resources" .Values.witness.resources -}}
{{- set (set $values "server" $server) "volumes" $volumes | toJson -}}
{{- end -}}

{{- /* The home directory for a user other than root, unless the values provide one. */ -}}
{{- define "hastate.home" -}}
{{- $server := .Values.server -}}
{{- $needed := or ($server.securityContext).runAsUser ($server.securityContext).runAsNonRoot -}}
{{- range $server.env }}{{ if eq .name "HOME" }}{{ $needed = false }}{{ end }}{{ end -}}
{{- range $server.volumeMounts }}{{ if regexMatch "^/([.]|home/)" .mountPath }}{{ $needed = false }}{{ end }}{{ end -}}
{{- if $needed }}{{ $server.home | default "" }}{{ end -}}
{{- end -}}

{{- /* A node's pod template. The context also has .witness, and the StatefulSet's .claims. */ -}}
{{- define "hastate.pod" -}}
{{- $name := include "hastate.name" . }}
{{- $server := .Values.server }}
{{- $backupClaim := .Values.backup.existingClaim }}
{{- $s3Secret := .Values.backup.s3.credentialsSecretName }}
{{- $home := include "hastate.home" . }}
{{- $models := .Values.models | default dict }}
{{- $serverCertificate := and (not .witness) (include "hastate.serverNeedsCertificate" .) }}
{{- $ownEnv := list }}
{{- range $server.env }}{{ $ownEnv = append $ownEnv .name }}{{ end }}
{{- /* Either of these two paths would blind the disruption budget. */}}
{{- $readiness := deepCopy (.Values.readinessProbe | default dict) }}
{{- if has ($readiness.httpGet).path (list "/readyz" "/livez") }}
{{- $_ := set $readiness.httpGet "path" "/readyz?budget=true" }}
{{- end }}
metadata:
  labels:
    {{- include "hastate.selector" . | nindent 4 }}
    {{- if .witness }}
    hastate/witness: "true"
    {{- end }}
    {{- with .Values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    # Part of the pod, so that a bad configuration cannot reach an older pod whose container restarts.
    hastate/config: {{ include (ternary "hastate.witnessConfig" "hastate.config" .witness) . | toJson }}
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  serviceAccountName: {{ $name }}
  automountServiceAccountToken: false
  # A Service named vllm would otherwise set VLLM_PORT, which vLLM reads.
  enableServiceLinks: false
  # The delay, the handoff and the gate's requests, the server's stop (plus 5 s), and 5 s to spare.
  terminationGracePeriodSeconds: {{ add .Values.shutdownDelaySeconds (include "hastate.gateStopSeconds" .) $server.stopTimeoutSeconds 5 5 }}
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
      {{- include "hastate.toolContainer" . | nindent 6 }}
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
        {{- if not .witness }}
        - --
      args: {{ $server.command | default (list "/hastate/hanode" "textserver") | toJson }}
        {{- end }}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: HANODE_BOOTSTRAP_EXPECT
          valueFrom: {configMapKeyRef: {name: {{ $name }}, key: bootstrap-expect}}
        - {name: HACTL_CONFIG, value: /etc/hanode/config/hactl.yaml}
        {{- if .Values.service.open }}
        - {name: HANODE_GATE_OPEN, value: "true"}
        {{- end }}
        {{- if .Values.backup.unencrypted }}
        - {name: HANODE_BACKUP_UNENCRYPTED, value: "true"}
        {{- end }}
        {{- if $s3Secret }}
        - {name: {{ if .Values.backup.s3.credentialsForBackupsOnly }}HANODE_S3{{ else }}AWS_SHARED{{ end }}_CREDENTIALS_FILE, value: /etc/hanode/s3/credentials}
        {{- end }}
        {{- if $serverCertificate }}
        - {name: HASTATE_TLS_CERT, value: /etc/hanode/server-tls/tls.crt}
        - {name: HASTATE_TLS_KEY, value: /etc/hanode/server-tls/tls.key}
        {{- end }}
        {{- if $home }}
        - {name: HOME, value: {{ quote $home }}}
        {{- if not (has "USER" $ownEnv) }}
        # PyTorch fails for a user without a name.
        - {name: USER, value: hastate}
        {{- end }}
        {{- end }}
        {{- with $server.env }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if not .witness }}
        - {name: HANODE_CHILD_HIDE, value: {{ include "hastate.hidden" . | quote }}}
        {{- end }}
      {{- range $key, $value := pick $server "envFrom" "resources" "securityContext" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      ports:
        - {name: grpc, containerPort: 7001}
        - {name: http, containerPort: 7101}
        - {name: gate, containerPort: 8080}
      # Holds an update until the model has loaded, which a cold standby does once for this probe.
      startupProbe:
        httpGet: {path: "/readyz?instances=true&start=true", port: http}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: {{ div (add1 $server.startTimeoutSeconds) 2 }}
      livenessProbe: {{ toJson .Values.livenessProbe }}
      readinessProbe: {{ toJson ($readiness | default nil) }}
      lifecycle:
        preStop:
          sleep: {seconds: {{ int .Values.shutdownDelaySeconds }}}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - {name: hastate, mountPath: /hastate, readOnly: true}
        - {name: data, mountPath: /var/lib/hanode}
        - {name: hastate-config, mountPath: /etc/hanode/config, readOnly: true}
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
        {{- if .Values.service.apiKeysSecretName }}
        - {name: hastate-api-keys, mountPath: /etc/hanode/api-keys, readOnly: true}
        {{- end }}
        {{- if $serverCertificate }}
        - {name: hastate-server-tls, mountPath: /etc/hanode/server-tls, readOnly: true}
        {{- end }}
        {{- if $home }}
        - {name: hastate-home, mountPath: {{ quote $home }}}
        {{- end }}
        {{- if or $models.size $models.existingClaim }}
        - {name: {{ if $models.existingClaim }}shared-{{ end }}models, mountPath: /models}
        {{- end }}
        {{- with $server.volumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    - {name: hastate, emptyDir: {}}
    - name: hastate-config
      projected:
        sources:
          - configMap: {name: {{ $name }}, items: [{key: hactl.yaml, path: hactl.yaml}]}
          - downwardAPI: {items: [{path: hanode.yaml, fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['hastate/config']"}}]}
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
    {{- with .Values.volumes }}{{ toYaml . | nindent 4 }}{{ end }}
    {{- with .Values.service.apiKeysSecretName }}
    - {name: hastate-api-keys, secret: {secretName: {{ quote . }}}}
    {{- end }}
    {{- if $serverCertificate }}
    - {name: hastate-server-tls, secret: {secretName: {{ include "hastate.serverSecret" . | quote }}}}
    {{- end }}
    {{- if $home }}
    - {name: hastate-home, emptyDir: {}}
    {{- end }}
    {{- if $models.existingClaim }}
    - {name: shared-models, persistentVolumeClaim: {claimName: {{ quote $models.existingClaim }}}}
    {{- else if and $models.size (not .claims.models) }}
    # The StatefulSet was created without this claim, so the volume lasts as long as the pod.
    - name: models
      ephemeral:
        volumeClaimTemplate:
          spec: {{- include "hastate.claim" $models | nindent 12 }}
    {{- end }}
{{- end -}}
