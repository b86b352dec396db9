{{- if .Values.monitoring.enabled }}
{{- $name := include "flotilla.name" . }}
{{- range (include "flotilla.sets" . | fromJson).sets }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .name }}
  labels:
    {{- merge (deepCopy $.Values.monitoring.labels) (dict "app.kubernetes.io/name" .name) | toYaml | nindent 4 }}
spec:
  # Select the headless service, because it also contains the nodes that are not ready.
  selector:
    matchLabels: { app.kubernetes.io/name: {{ .name }}, app.kubernetes.io/component: peers }
  endpoints:
    - port: http
      path: /metrics
      interval: {{ $.Values.monitoring.interval }}
      scheme: https
      authorization: { credentials: { name: {{ $.Values.monitoring.existingSecret | default (printf "%s-monitoring" $name) | quote }}, key: token } }
      tlsConfig:
        ca: { secret: { name: {{ include "flotilla.tlsSecret" $ | quote }}, key: ca.crt } }
        # Prometheus connects to the IP addresses of the pods, but the certificate contains only
        # names. So Prometheus must check the certificate for this name.
        serverName: {{ .name }}
      relabelings:
        # `instance` is the name of the node, as in the dashboards.
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
        # The rules need one `job` for voters and readers. By default, it is the service's name.
        - { targetLabel: job, replacement: {{ $name }}-peers }
{{- end }}
{{- end }}
