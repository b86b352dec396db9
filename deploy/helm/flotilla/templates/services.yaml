{{- range (include "flotilla.sets" . | fromJson).sets }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  labels: { app.kubernetes.io/name: {{ .name }} }
spec:
  # This service contains only nodes that are ready.
  selector: { app.kubernetes.io/name: {{ .name }} }
  ports:
    - { name: http, port: 8080, targetPort: http }
    {{- range $.Values.etcd.ports }}
    - { name: etcd-{{ .port }}, port: {{ .port }}, targetPort: etcd-{{ .port }} }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}-peers
  labels: { app.kubernetes.io/name: {{ .name }}, app.kubernetes.io/component: peers }
spec:
  clusterIP: None
  # A node becomes ready only after it has found its peers, so the names of nodes that are not ready
  # must resolve, too.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: {{ .name }} }
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: peers, port: 7080, targetPort: peers }
{{- end }}
