# Turns on every part of the chart that needs no other software.
nodes: 5
image: { pullSecrets: [registry] }
storage: { size: 20Gi, className: fast }
memory: 2Gi
tls: { extraNames: [store.example.com] }
token: { revocationDelayMax: 5m }
login:
  audience: store
  kubernetes: true
  issuers: { corp: "https://id.example.com", ci: "https://ci.example.com/oidc" }
  caConfigMap: company
backups:
  target: /var/backups/flotilla/scheduled
  interval: 6h
  keep: 4
  continuous: true
  continuousDays: 30
  existingClaim: backups
  environmentSecret: bucket
  keySecret: backup-key
awaitRestore: true
standby:
  target: /var/backups/flotilla/source
  existingClaim: source
  keySecret: source-key
  tokenSecret: follower
readers:
  count: 2
  nodeSelector: { topology.kubernetes.io/zone: far }
  tolerations: [{ key: far, operator: Exists }]
etcd: { ports: [{ namespace: default, port: 2379 }, { namespace: other, port: 2479 }] }
networkPolicy: { clients: [{ podSelector: { matchLabels: { app: shop } } }] }
settings: { FLOTILLA_LOG_FORMAT: json, FLOTILLA_LOG_DISK_BYTES: 2000000000, FLOTILLA_ZONE: near }
serviceAccount: { name: store, annotations: { role: backups } }
nodeSelector: { disk: fast }
tolerations: [{ key: store, operator: Exists }]
podAnnotations: { team: shop }
