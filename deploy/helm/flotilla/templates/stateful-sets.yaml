{{- $name := include "flotilla.name" . }}
{{- $values := .Values }}
{{- $ownAuthority := eq $values.tls.source "chart" }}
{{- range (include "flotilla.sets" . | fromJson).sets }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .name }}
  labels: { app.kubernetes.io/name: {{ .name }} }
spec:
  serviceName: {{ .name }}-peers
  replicas: {{ .count }}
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
    matchLabels: { app.kubernetes.io/name: {{ .name }} }
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ .name }} }
      {{- with $values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # Time to hand over leaderships and to finish requests in progress.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      {{- include "flotilla.podBasics" $ | nindent 6 }}
      {{- range $field, $value := .placement }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          # Kubernetes prefers a separate machine for each node, but does not require it. So all
          # nodes can start even if there are fewer machines than nodes.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: {{ .name }} }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ .name }} }
      {{- if $ownAuthority }}
      initContainers:
        {{- include "flotilla.certificateContainer" (dict "root" $ "name" .name) | nindent 8 }}
      {{- end }}
      containers:
        - name: flotilla
          {{- include "flotilla.containerBasics" $ | nindent 10 }}
          ports:
            - { name: http, containerPort: 8080 }
            - { name: peers, containerPort: 7080 }
            {{- range $values.etcd.ports }}
            - { name: etcd-{{ .port }}, containerPort: {{ .port }} }
            {{- end }}
          # The variables of this secret are for scheduled backups; see docs/kubernetes.md.
          envFrom:
            {{- with $values.backups.environmentSecret }}
            - secretRef: { name: {{ . }} }
            {{- else }}
            - secretRef: { name: {{ $name }}-backups, optional: true }
            {{- end }}
          env:
            {{- include "flotilla.environment" (dict "root" $ "set" .) | nindent 12 }}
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
            requests: {{ toJson $values.requests }}
            limits: { memory: {{ $values.memory }} }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: keys, mountPath: /run/flotilla/keys, readOnly: true }
            - { name: tls, mountPath: /run/flotilla/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- if $values.backups.existingClaim }}
            - { name: backups, mountPath: /var/backups/flotilla }
            {{- end }}
            {{- if $values.backups.keySecret }}
            - { name: backup-key, mountPath: /run/flotilla/backup, readOnly: true }
            {{- end }}
      volumes:
        # Pods wait until the secrets exist.
        - name: keys
          secret: { secretName: {{ include "flotilla.tokenSecret" $ }}, defaultMode: 0440 }
        {{- if $ownAuthority }}
        - name: authority
          secret: { secretName: {{ include "flotilla.tlsSecret" $ }}, defaultMode: 0440 }
        - name: work
          emptyDir: { medium: Memory }
        - name: tls
          emptyDir: { medium: Memory }
        {{- else }}
        - name: tls
          secret: { secretName: {{ include "flotilla.tlsSecret" $ }}, defaultMode: 0440 }
        {{- end }}
        - name: tmp
          emptyDir: {}
        {{- with $values.backups.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . }} }
        {{- end }}
        {{- with $values.backups.keySecret }}
        - name: backup-key
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ $values.storage.size }} } }
{{- end }}
