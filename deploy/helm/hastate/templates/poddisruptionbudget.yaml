{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "hastate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "hastate.selector" . | nindent 6 }}
{{- end }}
