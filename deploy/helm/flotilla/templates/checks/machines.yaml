{{- /* An upgrade would replace a pod that shares its machine by one that may never start. */ -}}
{{- if not .Values.allowSharedMachines }}
{{- $name := include "flotilla.name" . }}
{{- $owners := dict }}
{{- range until (int .Values.nodes) }}
{{- $id := printf "%s-%d" $name . }}
{{- with dig "spec" "nodeName" "" (lookup "v1" "Pod" $.Release.Namespace $id) }}
{{- if hasKey $owners . }}
{{- fail (printf "%s and %s share the machine %s, but each voter now needs its own. Move one of them to another machine, or set allowSharedMachines=true: see docs/kubernetes.md" (get $owners .) $id .) }}
{{- end }}
{{- $_ := set $owners . $id }}
{{- end }}
{{- end }}
{{- end }}
