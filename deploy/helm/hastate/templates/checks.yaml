{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- /* Refuses values and changes that the schema cannot. */ -}}
{{- $name := include "hastate.name" . }}
{{- $server := .Values.server }}
{{- if ne (empty $server.image) (empty $server.command) }}
{{- fail "set server.image and server.command together: hanode starts the server, so the image's entrypoint is not used" }}
{{- end }}
{{- if and (or $server.image $server.instance) (not (and $server.image $server.instance $server.instance.kind)) }}
{{- fail "set server.image, server.instance.kind and server.instance.target together" }}
{{- end }}
{{- range $key, $_ := include "hastate.selector" . | fromYaml }}
{{- if hasKey ($.Values.podLabels | default dict) $key }}
{{- fail (printf "podLabels must not set %s, which selects the pods" $key) }}
{{- end }}
{{- end }}
{{- if not (has (include "hastate.members" . | splitList " " | len) (list 3 5)) }}
{{- fail "replicas must be 3 or 5, or 2 or 4 with witness.enabled" }}
{{- end }}
{{- if (.Values.witness).enabled }}
{{- if gt (len $name) 44 }}
{{- fail "with a witness, the name may have at most 44 characters: set fullnameOverride" }}
{{- end }}
{{- if not (include "hastate.hasUpdater" .) }}
{{- fail "a witness needs the updater: Kubernetes would restart it together with a server" }}
{{- end }}
{{- end }}
{{- if and (.Values.models).size (.Values.models).existingClaim }}
{{- fail "set only one of models.size and models.existingClaim" }}
{{- end }}
{{- if and .Values.backup.s3.credentialsForBackupsOnly (not .Values.backup.s3.credentialsSecretName) }}
{{- fail "backup.s3.credentialsForBackupsOnly needs backup.s3.credentialsSecretName" }}
{{- end }}
{{- if not (or .Values.service.apiKeysSecretName .Values.service.open ((.Values.config).gate).api_keys_file) }}
{{- fail "the gates would need no key, so anyone who reaches a pod could use the model: add --set service.apiKeysSecretName=NAME, or --set service.open=true" }}
{{- end }}
{{- with .Values.backup }}
{{- if and .enabled (or .s3.url .existingClaim) (not .recipients) (not .unencrypted) }}
{{- fail "backups would not be encrypted: add --set 'backup.recipients={AGE_PUBLIC_KEY}', or --set backup.unencrypted=true" }}
{{- end }}
{{- end }}
{{- if include "hastate.serverNeedsCertificate" . }}
{{- if and (eq .Values.tls.mode "secret") (not .Values.tls.serverSecretName) }}
{{- fail (printf "a stateful server needs a certificate of its own, because it does not get the nodes': run 'hactl cert issue server --role app --group %s --dir certs' and 'kubectl create secret tls %s-server --cert certs/server.pem --key certs/server.key', and add --set tls.serverSecretName=%s-server" ($server.instance.group | default "default") $name $name) }}
{{- end }}
{{- if eq (include "hastate.serverSecret" .) (include "hastate.tlsSecret" .) }}
{{- fail "tls.serverSecretName is the nodes' Secret, which would make the model server an administrator: give it its own" }}
{{- end }}
{{- end }}
{{- $line := join " " $server.command }}
{{- range $server.env }}{{ $line = printf "%s %v=%v" $line .name .value }}{{ end }}
{{- $exposed := regexFind `(--host|--hostname|--http-address|--grpc-address|--bind|_HOST)[= ]["']?(https?://)?(0[.]0[.]0[.]0|\[?::(\]|\s|$))` $line }}
{{- if and $exposed (not $server.allowExposed) }}
{{- fail (printf "with %q the server listens beyond loopback, so clients can bypass the gates and their keys: use 127.0.0.1, or add --set server.allowExposed=true" $exposed) }}
{{- end }}

{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .spec.selector.matchLabels | default dict }}
{{- /* A parent chart may have several clusters in one release. */}}
{{- if and $.Chart.IsRoot (deepEqual $labels (include "hastate.selector" $ | fromYaml)) (ne .metadata.name $name) }}
{{- fail (printf "fullnameOverride cannot change: that would replace the cluster %s with an empty one" .metadata.name) }}
{{- end }}
{{- end }}
