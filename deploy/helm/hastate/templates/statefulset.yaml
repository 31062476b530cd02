{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- range $witness := ternary (list false true) (list false) (not (empty (.Values.witness).enabled)) }}
{{- with $ }}
{{- $name := printf "%s%s" (include "hastate.name" .) (ternary "-witness" "" $witness) }}
{{- $claims := include "hastate.claims" (list . $witness) | fromJson }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
  annotations:
    checksum/release: {{ include "hastate.checksum" . | quote }}
spec:
  replicas: {{ ternary 1 (int .Values.replicas) $witness }}
  serviceName: {{ include "hastate.name" . }}-nodes
  # No pod is ready before a quorum runs.
  podManagementPolicy: Parallel
  {{- if include "hastate.hasUpdater" . }}
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- end }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  # A removed member cannot rejoin with its old data.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  selector:
    matchLabels:
      {{- include "hastate.selector" . | nindent 6 }}
      {{- if $witness }}
      hastate/witness: "true"
      {{- end }}
  template:
    {{- $values := .Values }}
    {{- if $witness }}{{ $values = include "hastate.witnessValues" . | fromJson }}{{ end }}
    {{- include "hastate.pod" (dict "Values" $values "Release" .Release "Chart" .Chart "witness" $witness "claims" $claims) | trim | nindent 4 }}
  {{- include "hastate.claimTemplates" $claims | nindent 2 }}
{{- end }}
{{- end }}
