{{- /* SPDX-License-Identifier: Apache-2.0 */ -}}
{{- /* Refuses a release that is too old for a rolling upgrade. Only Helm itself can look up the one that is installed. */ -}}
{{- $olderImage := ":v?0[.][1-7][.]0($|[@-])" }}
{{- $refusal := "%s is older than 0.8.0: upgrade the chart and the image to 0.8.0 first, and then to this release" }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "hastate.name" .) }}
{{- $chart := dig "metadata" "labels" "app.kubernetes.io/version" "" . }}
{{- if regexMatch "^0[.][1-7][.]" $chart }}
{{- fail (printf $refusal (printf "the installed chart %s" $chart)) }}
{{- end }}
{{- range .spec.template.spec.initContainers }}
{{- if and (eq .name "copy-hanode") (regexMatch $olderImage .image) }}
{{- fail (printf $refusal (printf "the installed image %s" .image)) }}
{{- end }}
{{- end }}
{{- end }}
{{- if regexMatch $olderImage (include "hastate.image" .) }}
{{- fail (printf $refusal (printf "the image %s" (include "hastate.image" .))) }}
{{- end }}
