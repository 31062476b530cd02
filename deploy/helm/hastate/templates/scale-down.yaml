{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- /*
Only these hooks remove members, and only those that the values no longer have.

Before a scale-down, the leaving pods lose their vote, so the rest still tolerates a failure or an
update. The updater's hook does that, or else one here. Afterward, they are removed once they have
stopped. That hook also completes a rollback or an interrupted upgrade.
*/ -}}
{{- $name := include "hastate.name" . }}
{{- $hooks := dict "remove" "post-upgrade,post-rollback" }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- if and (not (include "hastate.hasUpdater" .)) (gt $live (int .Values.replicas)) }}
{{- $_ := set $hooks "demote" "pre-upgrade" }}
{{- end }}
{{- range $step, $events := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $step }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "hastate.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template:
    metadata:
      labels:
        {{- include "hastate.labels" $ | nindent 8 }}
        app.kubernetes.io/component: scale-down
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      {{- include "hastate.hactlPod" $ | trim | nindent 6 }}
          command:
            - /usr/local/bin/hactl
            - member
            - retire
            {{- include "hastate.nonMembers" $ | nindent 12 }}
            - --yes
            - --timeout={{ add $.Values.shutdownDelaySeconds $.Values.server.stopTimeoutSeconds (include "hastate.gateStopSeconds" $) 90 }}s
            {{- if eq $step "demote" }}
            - --demote-only
            {{- end }}
{{- end }}
