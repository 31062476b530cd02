{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}

{{- /* hanode.yaml: the chart's own keys merged with .Values.config. */ -}}
{{- define "hastate.config" -}}
{{- $extra := deepCopy (.Values.config | default dict) -}}
{{- range list "node_id" "data_dir" "listen" "advertise" "http_listen" "join" "bootstrap_expect" "replica" "allow_plaintext" "tls" "backup" "instances" "gate.listen" "gate.advertise" "gate.tls" "gate.open" "child.command" "child.stop_timeout" "s3.endpoint" "s3.region" -}}
{{- $path := splitList "." . -}}
{{- $parent := ternary $extra (get $extra (first $path) | default dict) (eq (len $path) 1) -}}
{{- if hasKey $parent (last $path) -}}
{{- fail (printf "config.%s is set by the chart: remove it, and see values.yaml for the value that controls it" .) -}}
{{- end -}}
{{- end -}}
{{- mustMergeOverwrite $extra (include "hastate.ownConfig" . | fromYaml) | toYaml -}}
{{- end -}}

{{- /* config.gate.stop_timeout in seconds. The default is the minimum, because the handoff needs time too. */ -}}
{{- define "hastate.gateStopSeconds" -}}
{{- $units := dict "ms" 0.001 "s" 1 "m" 60 "h" 3600 "d" 86400 "w" 604800 "y" 31536000 -}}
{{- $seconds := 0 -}}
{{- range regexFindAll "[0-9.]+(ms|[smhdwy])" (((.Values.config).gate).stop_timeout | toString | nospace) -1 -}}
{{- $seconds = addf $seconds (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .))) -}}
{{- end -}}
{{- max 150 (ceil $seconds) -}}
{{- end -}}

{{- /* The witness has no model server, and its gate serves the same group. */ -}}
{{- define "hastate.witnessConfig" -}}
{{- $config := omit (include "hastate.config" . | fromYaml) "child" "instances" -}}
{{- with (.Values.server.instance).group }}{{ $_ := merge $config.gate (dict "group" .) }}{{ end -}}
{{- toYaml $config -}}
{{- end -}}

{{- define "hastate.ownConfig" -}}
# A subdirectory, because the volume may also hold lost+found and a model cache.
data_dir: /var/lib/hanode/data
listen: ":7001"
http_listen: ":7101"
join: [{{ printf "%s:7001" (include "hastate.domain" .) | quote }}]
allow_plaintext: {{ or (eq .Values.tls.mode "none") (not .Values.service.tlsSecretName) }}
{{- if ne .Values.tls.mode "none" }}
tls: {cert: /etc/hanode/tls/tls.crt, key: /etc/hanode/tls/tls.key, ca: /etc/hanode/tls/ca.crt}
{{- end }}
gate:
  listen: ":8080"
  {{- if .Values.service.apiKeysSecretName }}
  api_keys_file: /etc/hanode/api-keys/keys
  {{- end }}
  {{- if .Values.service.tlsSecretName }}
  tls: {cert: /etc/hanode/gate-tls/tls.crt, key: /etc/hanode/gate-tls/tls.key}
  {{- end }}
child:
  stop_timeout: {{ int .Values.server.stopTimeoutSeconds }}s
instances: [{{ .Values.server.instance | default (dict "kind" "grpc" "target" "127.0.0.1:9001" "address" "127.0.0.1:9000") | toJson }}]
{{- with .Values.backup }}
{{- if .enabled }}
{{- if eq (empty .s3.url) (empty .existingClaim) }}
{{- fail "backup.enabled needs exactly one of backup.s3.url and backup.existingClaim" }}
{{- end }}
backup:
  to: {{ .s3.url | default "/var/backups/hanode" | quote }}
  every: {{ quote .every }}
  keep: {{ int .keep }}
  max_age: {{ .maxAge | default "0s" | quote }}
  recipients: {{ toJson .recipients }}
{{- else if or .s3.url .existingClaim }}
{{- fail "backup.s3.url and backup.existingClaim have no effect without backup.enabled" }}
{{- end }}
{{- if or .s3.endpoint .s3.region }}
s3: {endpoint: {{ quote .s3.endpoint }}, region: {{ quote .s3.region }}}
{{- end }}
{{- end }}
{{- end -}}
