{{/* The name of the objects, and their label. The release `flotilla` has the plain manifests' names. */}}
{{- define "flotilla.name" -}}
{{- ternary .Release.Name (printf "%s-flotilla" .Release.Name) (contains "flotilla" .Release.Name) -}}
{{- end -}}

{{- define "flotilla.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- .Values.image.repository }}{{ ternary "@" ":" (hasPrefix "sha256:" $tag) }}{{ $tag -}}
{{- end -}}

{{- define "flotilla.tokenSecret" -}}
{{- .Values.token.existingSecret | default (include "flotilla.name" .) -}}
{{- end -}}

{{/* `helm upgrade --reuse-values` can lack values, so templates give their defaults. */}}
{{- define "flotilla.account" -}}
{{- (.Values.serviceAccount).name | default (include "flotilla.name" .) -}}
{{- end -}}

{{/* The names that pods of a set can have, separated by commas. `kubectl scale` may add any. */}}
{{- define "flotilla.possiblePods" -}}
{{- range $at := until 32 }}{{ if $at }},{{ end }}{{ $ }}-{{ $at }}{{ end -}}
{{- end -}}

{{/* The secret that has the entry ca.crt. */}}
{{- define "flotilla.tlsSecret" -}}
{{- if eq .Values.tls.source "chart" -}}
{{- include "flotilla.name" . }}-ca
{{- else -}}
{{- .Values.tls.existingSecret | default (printf "%s-tls" (include "flotilla.name" .)) -}}
{{- end -}}
{{- end -}}

{{/* The StatefulSets as JSON: `sets` has the voters, and the readers if there are any. */}}
{{- define "flotilla.sets" -}}
{{- $name := include "flotilla.name" . -}}
{{- $sets := list (dict "name" $name "count" .Values.nodes "isReader" false "placement" (pick .Values "nodeSelector" "tolerations")) -}}
{{- if .Values.readers.count -}}
{{- $sets = append $sets (dict "name" (printf "%s-reader" $name) "count" .Values.readers.count "isReader" true "placement" (omit .Values.readers "count")) -}}
{{- end -}}
{{- dict "sets" $sets | toJson -}}
{{- end -}}

{{/* The host names of the service `name`, separated by commas. */}}
{{- define "flotilla.serviceNames" -}}
{{- $long := printf "%s.%s" .name .root.Release.Namespace -}}
{{- .name }},{{ $long }},{{ $long }}.svc,{{ $long }}.svc.{{ .root.Values.clusterDomain -}}
{{- end -}}
