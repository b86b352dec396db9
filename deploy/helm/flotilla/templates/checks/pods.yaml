{{- /*
The pods of chart 0.3.0 have no guard. Refuses a change that would stop one of them at a bad moment.
A rolling update begins with the highest pod, and waits only for the pods that it has passed.
*/ -}}
{{- if .Values.rollout.enabled }}
{{- $name := include "flotilla.name" . }}
{{- range $set, $count := dict $name .Values.nodes (printf "%s-reader" $name) .Values.readers.count }}
{{- $down := "" }}
{{- range until (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" $.Release.Namespace $set) | int) }}
{{- $id := printf "%s-%d" $set . }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $id }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- $isUnguarded := and $pod (not (contains "/run/flotilla/guard" (toJson $pod.spec))) }}
{{- if and $isUnguarded (ge . (int $count)) }}
{{- fail (printf "%s has no guard yet, so it would stop without leaving the cluster. Upgrade with the present number of pods first, and lower it afterwards" $id) }}
{{- else if and $isUnguarded $isReady $down (eq $set $name) }}
{{- fail (printf "%s has no guard yet, so it would stop although %s is not ready. Repair that pod first. If that needs other values, upgrade with rollout.enabled=false, and delete the pod" $id $down) }}
{{- else if not $isReady }}
{{- $down = $id }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
