# docs/kubernetes.md explains these values. Values that the schema does not know are refused.
# `enabled` is accepted for the condition of a parent chart, and has no effect here.

# Number of nodes that vote, from 3 to 32. Lowering it first moves the data off the highest nodes.
nodes: 3
# Lets several of them run on one machine, whose loss can then stop the cluster and lose writes.
# Without it, a pod is `Pending` until it has a machine of its own.
allowSharedMachines: false

image:
  repository: flotilla
  # A tag, or a digest such as sha256:HEX. Default: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets for a private registry.
  pullSecrets: []

# The volume of each node. Kubernetes refuses to change these two values after the installation.
storage:
  size: 10Gi
  # Default: the default class of the cluster.
  className: ""

# The memory limit of each node's container, which is also its --memory-budget. At least 512Mi.
memory: 1Gi
# What each container reserves. `requests.memory` must not exceed `memory`.
requests: { cpu: 500m, memory: 512Mi }

tls:
  # chart:        the chart creates an authority, and each pod gets a certificate at its start.
  # cert-manager: cert-manager issues and renews one certificate for all pods.
  # secret:       you provide that certificate in `existingSecret`.
  source: chart
  # A secret with tls.crt, tls.key and ca.crt. Default: NAME-tls.
  existingSecret: ""
  # Whether that certificate has the names POD.NAME-peers.NAMESPACE.svc. Otherwise, nodes advertise
  # POD.NAME-peers, which clients in other namespaces cannot resolve.
  hasLongNames: false
  # An issuer of cert-manager, such as { name: company, kind: ClusterIssuer }. Default: a new one.
  issuerRef: {}
  # Further host names or IPv4 addresses under which clients reach the nodes, such as those of an
  # ingress. The nodes also accept them in the header Host.
  extraNames: []

token:
  # A secret whose entry `token` is the first administrator's token. Default: a random token.
  existingSecret: ""
  # Longest time for which a node that is cut off accepts a revoked token, such as 5m. It then
  # serves no client; see docs/security.md. Default: no limit.
  revocationDelayMax: ""

# Lets clients log in with a JWT instead of a stored token; see docs/login.md.
login:
  # The audience that every JWT must have, or several separated by commas. Give each cluster its
  # own.
  audience: ""
  # Accepts tokens of service accounts. The nodes then get the token of their own account, with
  # which they read the public keys of the API server.
  kubernetes: false
  # OIDC issuers by their names in login rules, such as { corp: "https://id.example.com" }.
  issuers: {}
  # A ConfigMap whose entry `ca.crt` has the authorities of `issuers`. Default: the public ones.
  caConfigMap: ""

backups:
  # Turns scheduled backups on: s3://bucket/path, or a folder below /var/backups/flotilla.
  target: ""
  interval: 24h
  keep: 7
  # Also stores every change, so that any second of the last `continuousDays` can be restored.
  continuous: false
  continuousDays: 7
  # A ReadWriteMany claim, which all pods mount at /var/backups/flotilla.
  existingClaim: ""
  # A secret with variables such as AWS_ACCESS_KEY_ID. Default: NAME-backups, if it exists.
  environmentSecret: ""
  # A secret whose entry `backup-key` encrypts the backups.
  keySecret: ""

# Founds the cluster closed to clients, until a restore or a promotion opens it. It has no effect on
# a cluster that exists, so it can stay.
awaitRestore: false

# Makes an empty cluster a standby of another one, and runs its follower in the pod NAME-follower.
standby:
  # The target of the source's continuous backup: s3://bucket/path, or a folder below
  # /var/backups/flotilla. The follower only reads it, but `flotilla promote` writes one file.
  target: ""
  # A claim with that folder, which the follower mounts at /var/backups/flotilla.
  existingClaim: ""
  # Mounts it for writing, so that `flotilla promote` can close a source that comes back.
  isClaimWritable: false
  # A secret with variables such as AWS_ACCESS_KEY_ID. Default: that of `backups`, and `settings`.
  environmentSecret: ""
  # A secret whose entry `backup-key` is the key of the source's backups.
  keySecret: ""
  # A secret whose entry `token` belongs to an administrator of this cluster. Default: the first
  # token, which is valid only until another administrator has one.
  tokenSecret: ""
  # The options --cluster, --discard and --skip-size-check of `flotilla restore --follow`.
  cluster: ""
  discard: ""
  skipSizeCheck: false

# Nodes that receive every shard and never vote. Clients reach them at the service NAME-reader.
readers:
  count: 0
  nodeSelector: {}
  tolerations: []

etcd:
  # Ports for clients of etcd, such as [{ namespace: default, port: 2379 }].
  ports: []

monitoring:
  # Creates a ServiceMonitor for the Prometheus operator.
  enabled: false
  interval: 15s
  labels: {}
  # A secret whose entry `token` has the permission `metrics`. Default: NAME-monitoring.
  existingSecret: ""
  # Prefixes of the queues that get gauges, such as [mail/, sms/].
  queues: []

networkPolicy:
  # Only nodes may call the peer port.
  enabled: true
  # Who may call the ports for clients, as in `from` of a NetworkPolicy. Default: everybody.
  clients: []

disruptionBudget:
  # Lets evictions take only one node at a time.
  enabled: true

rollout:
  # Kubernetes replaces the pods after a change, and a guard in each pod delays its stop until that
  # is safe. Without this, you replace pods and remove nodes yourself, and pods get no rights.
  enabled: true
  # Time after which a pod stops although its guard still waits. Some tools also wait this long
  # before they free the pod of a dead machine.
  waitSeconds: 900
  # Time that the start of one pod or the removal of one node may need. No guard gives up earlier.
  stepSeconds: 600

# The account of the pods. The chart gives it the rights of the guard.
serviceAccount:
  create: true
  # Default: NAME.
  name: ""
  # For example, the role with which the pods write backups to S3.
  annotations: {}

# Runs the pods as user and group 1000. Turn it off on OpenShift, which assigns these ids.
fixedUser: true

# Further variables of docs/configuration.md, such as { FLOTILLA_LOG_FORMAT: json }. Those that
# the chart sets are refused, except the zone, the memory budget and the hosts to listen on.
# Kubernetes replaces $(NAME) in a value by that variable, and $$ by $.
settings: {}
# Accepts FLOTILLA_ variables and values that this chart would refuse, as for a newer image.
allowUnknownSettings: false

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
podAnnotations: {}
