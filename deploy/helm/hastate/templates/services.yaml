# SPDX-License-Identifier: Apache-2.0
# Every gate forwards to the primary, so a failover changes nothing in Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hastate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "hastate.selector" . | nindent 4 }}
  ports:
    - {name: gate, port: {{ int .Values.service.port }}, targetPort: gate}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hastate.name" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "hastate.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector: {{- include "hastate.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7001, targetPort: grpc}
    - {name: http, port: 7101, targetPort: http}
