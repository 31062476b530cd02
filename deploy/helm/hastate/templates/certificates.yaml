{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- $name := include "hastate.name" . }}
{{- $issuer := .Values.tls.certManager.issuerRef }}
{{- if eq .Values.tls.mode "certManager" }}
{{- if not $issuer }}
{{- $issuer = dict "name" (printf "%s-ca" $name) "kind" "Issuer" }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h
  # A renewal keeps the key, so that issued certificates stay valid.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  ca: {secretName: {{ $name }}-ca}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  commonName: {{ $name }}
  secretName: {{ include "hastate.tlsSecret" . | quote }}
  duration: {{ .Values.tls.certManager.duration }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  uris: ["hastate://role/node"]
  # The node IDs of the largest size, so that scaling needs no new certificate.
  dnsNames:
    {{- range include "hastate.allMembers" . | splitList " " }}
    - {{ . }}
    {{- end }}
    - {{ include "hastate.domain" . | quote }}
    - {{ printf "*.%s" (include "hastate.domain" .) | quote }}
    - hastate-cluster
  issuerRef: {name: {{ required "tls.certManager.issuerRef needs a name" $issuer.name | quote }}, kind: {{ $issuer.kind | default "Issuer" | quote }}, group: {{ $issuer.group | default "cert-manager.io" | quote }}}
{{- if include "hastate.serverNeedsCertificate" . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-server
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  commonName: {{ $name }}-server
  secretName: {{ include "hastate.serverSecret" . | quote }}
  duration: {{ .Values.tls.certManager.duration }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, client auth]
  uris: ["hastate://role/app", {{ printf "hastate://group/%s" (.Values.server.instance.group | default "default") | quote }}]
  issuerRef: {name: {{ $issuer.name | quote }}, kind: {{ $issuer.kind | default "Issuer" | quote }}, group: {{ $issuer.group | default "cert-manager.io" | quote }}}
{{- end }}
{{- if .Values.tls.certManager.appGate }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-app-gate
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  commonName: app-gate
  secretName: {{ $name }}-app-gate
  duration: {{ .Values.tls.certManager.duration }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, client auth]
  uris: ["hastate://role/gate"]
  issuerRef: {name: {{ $issuer.name | quote }}, kind: {{ $issuer.kind | default "Issuer" | quote }}, group: {{ $issuer.group | default "cert-manager.io" | quote }}}
{{- end }}
{{- else if .Values.tls.certManager.appGate }}
{{- fail "tls.certManager.appGate has no effect unless tls.mode is certManager: use 'hactl cert issue app-gate --role gate'" }}
{{- else if $issuer }}
{{- fail "tls.certManager.issuerRef has no effect unless tls.mode is certManager" }}
{{- end }}
