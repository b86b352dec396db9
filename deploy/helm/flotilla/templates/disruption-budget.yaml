{{- if .Values.disruptionBudget.enabled }}
{{- $name := include "flotilla.name" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: { app.kubernetes.io/name: {{ $name }} }
spec:
  # Two of three replicas are a majority, so only one node may be unavailable at a time.
  maxUnavailable: 1
  # A pod that is not ready can always be evicted, for example to repair its settings.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
{{- end }}
