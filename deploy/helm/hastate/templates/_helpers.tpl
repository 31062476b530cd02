{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}

{{- define "hastate.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "the name %q must start with a letter and have at most 52 lowercase letters, digits and hyphens: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- /* The domain of the pods' DNS names. */ -}}
{{- define "hastate.domain" -}}
{{ include "hastate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "hastate.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "hastate.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "hastate.name" .)) }}
{{- end -}}

{{- /* Not empty if the model server is stateful, and needs a certificate from the chart. */ -}}
{{- define "hastate.serverNeedsCertificate" -}}
{{- $needed := and (eq (toString (.Values.server.instance).kind) "grpc") (ne .Values.tls.mode "none") -}}
{{- range .Values.server.env }}{{ if eq .name "HASTATE_TLS_CERT" }}{{ $needed = false }}{{ end }}{{ end -}}
{{- if $needed }}true{{ end -}}
{{- end -}}

{{- define "hastate.serverSecret" -}}
{{ .Values.tls.serverSecretName | default (printf "%s-server" (include "hastate.name" .)) }}
{{- end -}}

{{- /* What the model server cannot open, besides the data directory and the backups. */ -}}
{{- define "hastate.hidden" -}}
{{- $paths := list "/etc/hanode/config" "/etc/hanode/tls" "/etc/hanode/gate-tls" "/etc/hanode/api-keys" -}}
{{- if .Values.backup.s3.credentialsForBackupsOnly }}{{ $paths = append $paths "/etc/hanode/s3" }}{{ end -}}
{{- concat $paths (((.Values.config).child).hide | default list) | toJson -}}
{{- end -}}

{{- define "hastate.selector" -}}
app.kubernetes.io/name: hastate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "hastate.labels" -}}
app.kubernetes.io/name: hastate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- /* Settings of the containers that run the hastate image. */ -}}
{{- define "hastate.toolContainer" -}}
image: {{ include "hastate.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources:
  requests: {cpu: 100m, memory: 64Mi}
  limits: {memory: 256Mi}
securityContext:
  runAsNonRoot: true
  {{- /* The server's user unless that is root, and none if the platform assigns one. */}}
  {{- $user := get (merge (dict) (.Values.server.securityContext | default dict) (.Values.podSecurityContext | default dict)) "runAsUser" }}
  {{- if not (has (kindOf $user) (list "string" "invalid")) }}
  runAsUser: {{ int64 $user | default 65532 }}
  {{- end }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- /* With --reuse-values, values that were added since the install have no defaults: read them as (.Values.a).b. */ -}}
{{- define "hastate.members" -}}
{{- $name := include "hastate.name" . -}}
{{- range $i := until (int .Values.replicas) }}{{ if $i }} {{ end }}{{ $name }}-{{ $i }}{{ end -}}
{{- if (.Values.witness).enabled }} {{ $name }}-witness-0{{ end -}}
{{- end -}}

{{- /* The node IDs of all sizes. */ -}}
{{- define "hastate.allMembers" -}}
{{- range until 5 }}{{ include "hastate.name" $ }}-{{ . }} {{ end }}{{ include "hastate.name" . }}-witness-0
{{- end -}}

{{- /* The node IDs that this size does not have, as items of a YAML list. */ -}}
{{- define "hastate.nonMembers" -}}
{{- $ids := include "hastate.allMembers" . | splitList " " -}}
{{- range include "hastate.members" . | splitList " " }}{{ $ids = without $ids . }}{{ end -}}
{{- toYaml $ids -}}
{{- end -}}

{{- define "hastate.endpoints" -}}
{{- range $i, $id := include "hastate.members" . | splitList " " -}}
{{ if $i }},{{ end }}{{ $id }}.{{ include "hastate.domain" $ }}:7001
{{- end -}}
{{- end -}}

{{- define "hastate.checksum" -}}
{{ list .Values .Chart.Version | toJson | sha256sum }}
{{- end -}}

{{- /* Not empty if the updater replaces pods instead of the StatefulSet controller. */ -}}
{{- define "hastate.hasUpdater" -}}
{{- if ne (toString (.Values.updater).enabled) "false" }}true{{ end -}}
{{- end -}}

{{- /*
The spec of a pod that runs hactl. It ends inside the container's env, so that the caller can add to both.
The volumes are optional because a hook may run before they exist.
*/ -}}
{{- define "hastate.hactlPod" -}}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
securityContext: {{ toJson .Values.podSecurityContext }}
volumes:
  - {name: config, configMap: {name: {{ include "hastate.name" . }}, optional: true}}
  {{- if ne .Values.tls.mode "none" }}
  - {name: tls, secret: {secretName: {{ include "hastate.tlsSecret" . | quote }}, optional: true}}
  {{- end }}
containers:
  - name: hactl
    {{- include "hastate.toolContainer" . | nindent 4 }}
    terminationMessagePolicy: FallbackToLogsOnError
    volumeMounts:
      - {name: config, mountPath: /etc/hanode/config, readOnly: true}
      {{- if ne .Values.tls.mode "none" }}
      - {name: tls, mountPath: /etc/hanode/tls, readOnly: true}
      {{- end }}
    env:
      - {name: HACTL_CONFIG, value: /etc/hanode/config/hactl.yaml}
{{- end -}}
