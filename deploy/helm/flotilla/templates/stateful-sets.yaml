{{- $name := include "flotilla.name" . }}
{{- $values := .Values }}
{{- $ownAuthority := eq $values.tls.source "chart" }}
{{- $isGuarded := $values.rollout.enabled }}
{{- /* The guard shares the memory limit with the node. */}}
{{- $guard := "node --max-old-space-size=32 --max-semi-space-size=1 /run/flotilla/guard/main.ts" }}
{{- $grace := add 60 (ternary (max ($values.rollout.waitSeconds | default 900) $values.rollout.stepSeconds) 0 $isGuarded) }}
{{- $annotations := deepCopy $values.podAnnotations }}
{{- /* A pod gets the role of its account when it is created, so a change must replace the pods. */}}
{{- with ($values.serviceAccount).annotations }}
{{- $_ := set $annotations "checksum/service-account" (toJson . | sha256sum) }}
{{- end }}
{{- range (include "flotilla.sets" . | fromJson).sets }}
{{- $isApart := not (or .isReader $values.allowSharedMachines) }}
{{- $why := "Each voter needs a machine of its own, and is Pending without one. Add a machine, or see allowSharedMachines in docs/kubernetes.md." }}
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
  {{- if $isGuarded }}
  # With `Parallel`, a rolling update can delete a working pod while another one is down, whatever
  # the disruption budget says. The hook `preStop` then keeps that pod running. Without a partition,
  # a broken pod that is replaced out of order would get the old settings again.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  {{- else }}
  updateStrategy: { type: OnDelete }
  {{- end }}
  minReadySeconds: 5
  # Keep the data of a node when its pod is deleted, because it contains acknowledged writes.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: { app.kubernetes.io/name: {{ .name }} }
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ .name }}{{ if not $isApart }}, flotilla/may-share-machine: "true"{{ end }} }
      {{- with merge (ternary (dict "flotilla/placement" $why) dict $isApart) $annotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # The longest wait of the guard, and a minute to hand over leaderships and finish requests.
      terminationGracePeriodSeconds: {{ $grace }}
      serviceAccountName: {{ include "flotilla.account" $ | quote }}
      # Kubernetes fills in this older field, too. A rollback removes it only if it stands here.
      serviceAccount: {{ include "flotilla.account" $ | quote }}
      automountServiceAccountToken: {{ or $isGuarded ($values.login).kubernetes | default false }}
      # Otherwise, Kubernetes sets variables for each service. For a service called `flotilla-http`,
      # these include FLOTILLA_HTTP_PORT, which nodes read as a setting.
      enableServiceLinks: false
      {{- include "flotilla.podBasics" $ | nindent 6 }}
      {{- range $field, $value := .placement }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if $isApart }}
          # One machine with two voters could take a majority with it. A pod stays `Pending` until
          # a machine without a voter has room for it. To try Flotilla on fewer machines, leave out
          # `affinity` from the start, or set `allowSharedMachines` in the chart.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: {{ .name }} }
                # The rule of a placed pod also binds new pods, so spare those that may share.
                matchExpressions: [{ key: flotilla/may-share-machine, operator: DoesNotExist }]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: {{ .name }} }
          {{- end }}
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
            - secretRef: { name: {{ . | quote }} }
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
            terminationGracePeriodSeconds: 60
          # This check must not depend on a quorum, because a restart does not help a node that
          # cannot reach its peers.
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 5
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            {{- if $isGuarded }}
            {{- if not .isReader }}
            # If the node keeps running with its settings, it repairs a cluster of broken pods,
            # and takes back the drain of a pod that was killed.
            postStart:
              exec:
                command:
                  - sh
                  - -c
                  - (sleep 30; {{ $guard }} start {{ $name }}) >/dev/null 2>&1 &
            {{- end }}
            # Waits until the shards can do without this node; see docs/kubernetes.md. Kubernetes
            # stops the node as soon as this hook fails, so a guard that crashes is started again.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    for try in 1 2 3 4 5 6 7 8 9 10; do
                      {{ $guard }} stop {{ $name }} {{ $grace }} && exit
                      sleep 2
                    done
                    exit 1
            {{- else }}
            # Keep serving while Kubernetes removes the pod from the endpoints of the service.
            # Clients still send requests during this time.
            preStop: { sleep: { seconds: 3 } }
            {{- end }}
          resources:
            requests: {{ toJson $values.requests }}
            limits: { memory: {{ $values.memory }} }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: keys, mountPath: /run/flotilla/keys, readOnly: true }
            - { name: tls, mountPath: /run/flotilla/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- if $isGuarded }}
            - { name: guard, mountPath: /run/flotilla/guard, readOnly: true }
            {{- end }}
            {{- if ($values.login).caConfigMap }}
            - { name: login, mountPath: /run/flotilla/login, readOnly: true }
            {{- end }}
            {{- if $values.backups.existingClaim }}
            - { name: backups, mountPath: /var/backups/flotilla }
            {{- end }}
            {{- if $values.backups.keySecret }}
            - { name: backup-key, mountPath: /run/flotilla/backup, readOnly: true }
            {{- end }}
      volumes:
        # Pods wait until the secrets exist.
        - name: keys
          secret: { secretName: {{ include "flotilla.tokenSecret" $ | quote }}, defaultMode: 0440 }
        {{- if $ownAuthority }}
        - name: authority
          secret: { secretName: {{ include "flotilla.tlsSecret" $ | quote }}, defaultMode: 0440 }
        - name: work
          emptyDir: { medium: Memory }
        - name: tls
          emptyDir: { medium: Memory }
        {{- else }}
        - name: tls
          secret: { secretName: {{ include "flotilla.tlsSecret" $ | quote }}, defaultMode: 0440 }
        {{- end }}
        - name: tmp
          emptyDir: {}
        {{- if $isGuarded }}
        - name: guard
          configMap: { name: {{ $name }}-guard }
        {{- end }}
        {{- with ($values.login).caConfigMap }}
        - name: login
          configMap: { name: {{ . | quote }} }
        {{- end }}
        {{- with $values.backups.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
        {{- with $values.backups.keySecret }}
        - name: backup-key
          secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: { requests: { storage: {{ $values.storage.size }} } }
{{- end }}
