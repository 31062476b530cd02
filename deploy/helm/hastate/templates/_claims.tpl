{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}

{{- define "hastate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ quote .size }}}
{{- end -}}

{{- /*
The settings of a StatefulSet's claims by name, as JSON. The argument is (list CONTEXT IS_WITNESS).

Claim templates are immutable, so an existing StatefulSet keeps its claims and their sizes. Under helm template and
Argo CD, lookup finds nothing. The updater's hook then refuses a change, and names the values that avoid it.
*/ -}}
{{- define "hastate.claims" -}}
{{- $witness := last . }}
{{- with first . }}
{{- $claims := dict "data" (deepCopy .Values.persistence) }}
{{- if and (not $witness) (.Values.models).size (not .Values.models.ephemeral) }}
{{- $_ := set $claims "models" (deepCopy .Values.models) }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "hastate.name" .) (ternary "-witness" "" $witness)) }}
{{- $wanted := $claims }}
{{- $claims = dict }}
{{- range .spec.volumeClaimTemplates }}
{{- $claim := get $wanted .metadata.name | default (dict "storageClass" .spec.storageClassName) }}
{{- $_ := set $claims .metadata.name (set $claim "size" .spec.resources.requests.storage) }}
{{- end }}
{{- end }}
{{- toJson $claims }}
{{- end }}
{{- end -}}

{{- define "hastate.claimTemplates" -}}
volumeClaimTemplates:
  {{- range $claim, $settings := . }}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: {{ $claim }}
    spec: {{- include "hastate.claim" $settings | nindent 6 }}
  {{- end }}
{{- end -}}
