{{- if .Values.networkPolicy.enabled }}
{{- $name := include "flotilla.name" . }}
{{- $sets := (include "flotilla.sets" . | fromJson).sets }}
{{- range $sets }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .name }}
  labels: { app.kubernetes.io/name: {{ .name }} }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ .name }} }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }{{ range $.Values.etcd.ports }}, { port: etcd-{{ .port }} }{{ end }}]
      {{- with $.Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [{{ $name }}, {{ $name }}-reader{{ if ($.Values.standby).target }}, {{ $name }}-follower{{ end }}]
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Only nodes may call the peer port. The last reader still needs it when it leaves.
    - ports: [{ port: peers }]
      from:
        {{- range list $name (printf "%s-reader" $name) }}
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ . }} }
        {{- end }}
{{- end }}
{{- end }}
