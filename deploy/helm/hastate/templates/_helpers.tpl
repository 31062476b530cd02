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
  runAsUser: 65532
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- /* The pods that every size has. Using only these keeps the pod template the same at every size. */ -}}
{{- define "hastate.endpoints" -}}
{{- range $i := until 3 -}}
{{ if $i }},{{ end }}{{ include "hastate.name" $ }}-{{ $i }}.{{ include "hastate.domain" $ }}:7001
{{- end -}}
{{- end -}}
