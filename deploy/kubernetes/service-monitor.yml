# For clusters with the Prometheus operator. The alert rules are in deploy/prometheus/rules.
# Prometheus needs a token of its own:
#
#   kubectl exec flotilla-0 -- flotilla role put monitoring metrics
#   kubectl exec flotilla-0 -- flotilla user put prometheus monitoring
#   kubectl create secret generic flotilla-monitoring \
#     --from-literal token="$(kubectl exec flotilla-0 -- flotilla token create prometheus)"
#
# scripts/manifests.ts generates this file from deploy/helm/flotilla.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: flotilla
  labels:
    app.kubernetes.io/name: flotilla
spec:
  # Select the headless service, because it also contains the nodes that are not ready.
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla, app.kubernetes.io/component: peers }
  endpoints:
    - port: http
      path: /metrics
      interval: 15s
      scheme: https
      authorization: { credentials: { name: "flotilla-monitoring", key: token } }
      tlsConfig:
        ca: { secret: { name: "flotilla-tls", key: ca.crt } }
        # Prometheus connects to the IP addresses of the pods, but the certificate contains only
        # names. So Prometheus must check the certificate for this name.
        serverName: flotilla
      relabelings:
        # `instance` is the name of the node, as in the dashboards.
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
        # The rules need one `job` for voters and readers. By default, it is the service's name.
        - { targetLabel: job, replacement: flotilla-peers }
