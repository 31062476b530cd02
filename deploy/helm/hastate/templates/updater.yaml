{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- /* The updater replaces outdated pods, and its hook guards a scale-down and the claims: see internal/fleet/podupdate. */ -}}
{{- if include "hastate.hasUpdater" . }}
{{- $name := include "hastate.name" . }}
{{- $sets := list $name (printf "%s-witness" $name) }}
{{- $pods := include "hastate.allMembers" . | splitList " " }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- range $job := list "updater" "prepare" }}
{{- $metadata := dict "name" (printf "%s-%s" $name $job) "namespace" $.Release.Namespace "labels" (include "hastate.labels" $ | fromYaml) }}
{{- if eq $job "prepare" }}
{{- $_ := set $metadata "annotations" (merge (dict "helm.sh/hook-weight" "-1") $hook) }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- toYaml $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  {{- if eq $job "prepare" }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: {{ toJson $sets }}, verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get]}
  {{- else }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: {{ toJson $sets }}, verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $metadata.name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-prepare
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
  annotations: {{- toYaml $hook | nindent 4 }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  template:
    metadata:
      labels:
        {{- include "hastate.labels" . | nindent 8 }}
        app.kubernetes.io/component: scale-down
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-prepare
      {{- include "hastate.hactlPod" . | trim | nindent 6 }}
            {{- $specs := dict }}
            {{- range $i, $set := ternary $sets (list $name) (not (empty (.Values.witness).enabled)) }}
            {{- $_ := include "hastate.claims" (list $ (eq $i 1)) | fromJson | include "hastate.claimTemplates" | fromYaml | set $specs $set }}
            {{- end }}
            - {name: CLAIM_TEMPLATES, value: {{ toJson $specs | quote }}}
          command: [/usr/local/bin/hactl, chart, prepare, "--statefulsets={{ join "," $sets }}"]
          args: {{- include "hastate.nonMembers" . | nindent 12 }}
---
{{- $selector := set (include "hastate.selector" . | fromYaml) "app.kubernetes.io/component" "updater" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-updater
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "hastate.labels" . | nindent 4 }}
spec:
  replicas: 1
  revisionHistoryLimit: 0
  # It is ready when all pods are updated and ready.
  progressDeadlineSeconds: {{ mul 5 (add .Values.server.startTimeoutSeconds .Values.minReadySeconds (include "hastate.gateStopSeconds" .) 150) }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ toJson $selector }}
    spec:
      serviceAccountName: {{ $name }}-updater
      {{- include "hastate.hactlPod" . | trim | nindent 6 }}
          command: [/usr/local/bin/hactl, chart, update, "--statefulsets={{ if (.Values.witness).enabled }}{{ join "," $sets }}{{ else }}{{ $name }}{{ end }}"]
          args: [{{ include "hastate.checksum" . | quote }}]
          readinessProbe: {httpGet: {port: 7101}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 1}
{{- end }}
