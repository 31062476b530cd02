{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- /*
Only these hooks remove members, and only those whose ordinal is beyond .Values.replicas.

Before a scale-down, the leaving pods lose their vote, so the rest still tolerates a failure or a
rolling update. That hook exists only if the live StatefulSet is larger, so that a cluster without a
quorum can still be upgraded. Afterward, they are removed once they have stopped. That hook is always
there: it also completes a rollback, an interrupted upgrade, or one by a tool that cannot use lookup.
*/ -}}
{{- $name := include "hastate.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $hooks := dict }}
{{- if lt $replicas 5 }}
{{- $_ := set $hooks "remove" "post-upgrade,post-rollback" }}
{{- if gt (lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int) $replicas }}
{{- $_ := set $hooks "demote" "pre-upgrade" }}
{{- end }}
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
      {{- range $key, $value := pick $.Values "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      securityContext: {{ toJson $.Values.podSecurityContext }}
      containers:
        - name: hactl
          {{- include "hastate.toolContainer" $ | nindent 10 }}
          command:
            - /usr/local/bin/hactl
            - member
            - retire
            {{- range untilStep $replicas 5 1 }}
            - {{ $name }}-{{ . }}
            {{- end }}
            - --yes
            - --timeout={{ add $.Values.shutdownDelaySeconds $.Values.server.stopTimeoutSeconds 240 }}s
            {{- if eq $step "demote" }}
            - --demote-only
            {{- end }}
          env:
            - {name: HACTL_CONFIG, value: /etc/hanode/config/hactl.yaml}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: config, mountPath: /etc/hanode/config, readOnly: true}
            {{- if ne $.Values.tls.mode "none" }}
            - {name: tls, mountPath: /etc/hanode/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if ne $.Values.tls.mode "none" }}
        - {name: tls, secret: {secretName: {{ include "hastate.tlsSecret" $ | quote }}}}
        {{- end }}
{{- end }}
