# SPDX-License-Identifier: Apache-2.0
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "hastate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
data:
  # Only all pods together can bootstrap, so new or wiped pods cannot start a second cluster.
  # The number is kept out of the pod template, so that scaling restarts no pod.
  bootstrap-expect: {{ include "hastate.members" . | splitList " " | len | quote }}
  hactl.yaml: |
    current: local
    contexts:
      local:
        endpoints: {{ include "hastate.endpoints" . | splitList "," | toJson }}
        {{- if eq .Values.tls.mode "none" }}
        plaintext: true
        {{- else }}
        tls_ca: /etc/hanode/tls/ca.crt
        tls_cert: /etc/hanode/tls/tls.crt
        tls_key: /etc/hanode/tls/tls.key
        {{- end }}
