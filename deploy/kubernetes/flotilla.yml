# A three-node cluster with TLS and tokens. Set `image` to the image that you have pushed. Then
# create the first administrator's token, the certificates (with cert-manager) and the cluster:
#
#   kubectl create secret generic flotilla --from-literal token="$(openssl rand -hex 32)"
#   kubectl apply -f deploy/kubernetes/certificates.yml
#   kubectl apply -f deploy/kubernetes/flotilla.yml
#   kubectl exec flotilla-0 -- flotilla status
#
# Clients use https://flotilla:8080. docs/security.md explains users, roles and renewal.
#
# scripts/manifests.ts generates this file from deploy/helm/flotilla.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  # This service contains only nodes that are ready.
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 8080, targetPort: http }
---
apiVersion: v1
kind: Service
metadata:
  name: flotilla-peers
  labels: { app.kubernetes.io/name: flotilla, app.kubernetes.io/component: peers }
spec:
  clusterIP: None
  # A node becomes ready only after it has found its peers, so the names of nodes that are not ready
  # must resolve, too.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: peers, port: 7080, targetPort: peers }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }]
    # Only nodes may call the peer port.
    - ports: [{ port: peers }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  # Two of three replicas are a majority, so only one node may be unavailable at a time.
  maxUnavailable: 1
  # A pod that is not ready can always be evicted, for example to repair its settings.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  serviceName: flotilla-peers
  replicas: 3
  # Start all nodes at once. A node becomes ready only when a majority runs, so the default order,
  # one node after another, would never get past the first node.
  podManagementPolicy: Parallel
  # With `Parallel`, a rolling update can delete a working pod while another one is down, whatever
  # the disruption budget says. So the chart's hook or restart.sh replaces the pods.
  updateStrategy: { type: OnDelete }
  minReadySeconds: 5
  # Keep the data of a node when its pod is deleted, because it contains acknowledged writes.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  template:
    metadata:
      labels: { app.kubernetes.io/name: flotilla }
    spec:
      # Time to hand over leaderships and to finish requests in progress.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Otherwise, Kubernetes sets variables for each service. For a service called `flotilla-http`,
      # these include FLOTILLA_HTTP_PORT, which nodes read as a setting.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Kubernetes prefers a separate machine for each node, but does not require it. So all
          # nodes can start even if there are fewer machines than nodes.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: flotilla }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
      containers:
        - name: flotilla
          image: "flotilla:local"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: peers, containerPort: 7080 }
          # The variables of this secret are for scheduled backups; see docs/kubernetes.md.
          envFrom:
            - secretRef: { name: flotilla-backups, optional: true }
          env:
            - name: FLOTILLA_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes 1.35 and later copy this label from the machine to its pods. Without it,
            # all nodes are in the same zone.
            - name: FLOTILLA_ZONE
              valueFrom:
                { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: FLOTILLA_HTTP_ADVERTISE
              value: $(FLOTILLA_NODE_ID).flotilla-peers:8080
            # Additional host names that clients may use: those of the service. If you use an
            # ingress, add its host names.
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: FLOTILLA_HTTP_ALLOWED_HOSTS
              value: flotilla,flotilla.$(NAMESPACE),.svc,.cluster.local
            # All addresses of the pod, whether they are IPv6 or IPv4.
            - name: FLOTILLA_HTTP_HOST
              value: "::"
            - name: FLOTILLA_PEER_HOST
              value: "::"
            - name: FLOTILLA_TLS_DIR
              value: /run/flotilla/tls
            - name: FLOTILLA_BOOTSTRAP_TOKEN_FILE
              value: /run/flotilla/keys/token
            # For the command `flotilla` in this container.
            - name: FLOTILLA_CA
              value: /run/flotilla/tls/ca.crt
            - name: FLOTILLA_TOKEN
              value: "@/run/flotilla/keys/token"
            - name: FLOTILLA_PEER_ADVERTISE
              value: $(FLOTILLA_NODE_ID).flotilla-peers:7080
            # These nodes create the cluster. Pods with higher numbers join it.
            - name: FLOTILLA_INITIAL_CLUSTER
              value: flotilla-0=flotilla-0.flotilla-peers:7080,flotilla-1=flotilla-1.flotilla-peers:7080,flotilla-2=flotilla-2.flotilla-peers:7080
            - name: FLOTILLA_MEMORY_BUDGET
              valueFrom: { resourceFieldRef: { resource: limits.memory, divisor: "1" } }
          # A node answers /livez while it checks its data, so this limit does not depend on the
          # size of the volume. The node is not ready until the check has ended.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 150
          # This check must not depend on a quorum, because a restart does not help a node that
          # cannot reach its peers.
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Keep serving while Kubernetes removes the pod from the endpoints of the service.
            # Clients still send requests during this time.
            preStop: { sleep: { seconds: 3 } }
          resources:
            requests: { "cpu": "500m", "memory": "512Mi" }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: keys, mountPath: /run/flotilla/keys, readOnly: true }
            - { name: tls, mountPath: /run/flotilla/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        # Pods wait until the secrets exist.
        - name: keys
          secret: { secretName: flotilla, defaultMode: 0440 }
        - name: tls
          secret: { secretName: flotilla-tls, defaultMode: 0440 }
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
