{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "hastate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (dict) (.Values.serviceMonitor.labels | default dict) (include "hastate.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  # The headless Service, which also lists the pods that are not ready.
  selector:
    matchLabels: {{- include "hastate.selector" . | nindent 6 }}
  endpoints:
    - port: http
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The alert rules and the Grafana dashboard group by this label.
        - {action: replace, targetLabel: hastate_cluster, replacement: "{{ .Release.Namespace }}/{{ .Release.Name }}"}
{{- end }}
