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
    {{- if .Values.serviceMonitor.server }}
    - port: http
      path: /metrics/server
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - {action: drop, sourceLabels: [__meta_kubernetes_pod_label_hastate_witness], regex: "true"}
        # A job of its own, because both have series such as up and process_cpu_seconds_total.
        - {action: replace, targetLabel: job, replacement: {{ include "hastate.name" . }}-server}
    {{- end }}
{{- end }}
