{{- /*
Two jobs run the programs in hooks/: `drain` before a change, and `roll` after it. Their account is
a hook, too, so it exists only while they run. `drain` uses the new image, so an image that does
not start ends the upgrade before anything has changed.
*/ -}}
{{- if .Values.rollout.enabled }}
{{- $name := include "flotilla.name" . }}
{{- $reader := printf "%s-reader" $name }}
{{- $phases := dict "drain" "pre-install,pre-upgrade,pre-rollback" "roll" "post-install,post-upgrade,post-rollback" }}
{{- $pods := list }}
{{- $surplus := list }}
{{- $claims := list }}
{{- range $set, $count := dict $name .Values.nodes $reader .Values.readers.count }}
{{- range until (int $count) }}{{ $pods = append $pods (printf "%s-%d" $set .) }}{{ end }}
{{- range untilStep (int $count) 32 1 }}
{{- $surplus = append $surplus (printf "%s-%d" $set .) }}
{{- $claims = append $claims (printf "data-%s-%d" $set .) }}
{{- end }}
{{- end }}
{{- range $task, $phase := $phases }}
{{- $hook := printf "%s-%s" $name $task }}
{{- $annotations := dict "helm.sh/hook" $phase "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "name" $hook "annotations" $annotations | toJson }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}, {{ $reader }}] }
  {{- if eq $task "roll" }}
  - { apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ concat $pods $surplus | toJson }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }} }
  {{- end }}
  {{- if $claims }}
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [{{ ternary "get, delete" "patch" (eq $task "roll") }}], resourceNames: {{ toJson $claims }} }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $hook }} }
subjects: [{ kind: ServiceAccount, name: {{ $hook }}, namespace: {{ $.Release.Namespace | quote }} }]
---
apiVersion: v1
kind: ConfigMap
metadata: {{ $metadata }}
data:
  {{- ($.Files.Glob "hooks/*.ts").AsConfig | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $hook }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ $name }}-hook }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $hook }}
      {{- include "flotilla.podBasics" $ | nindent 6 }}
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      containers:
        - name: {{ $task }}
          {{- include "flotilla.containerBasics" $ | nindent 10 }}
          command:
            - node
            - /run/flotilla/hooks/main.ts
            - {{ $task }}
            - {{ $.Values.rollout.stepSeconds | quote }}
            - {{ $name }}={{ $.Values.nodes }}
            - {{ $reader }}={{ $.Values.readers.count }}
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: hooks, mountPath: /run/flotilla/hooks, readOnly: true }
            - { name: access, mountPath: /run/flotilla/access, readOnly: true }
      volumes:
        - name: hooks
          configMap: { name: {{ $hook }} }
        # Before the installation, these secrets do not exist, and are not needed.
        - name: access
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ $.Values.token.adminSecret | default (include "flotilla.tokenSecret" $) }}
                  items: [{ key: token, path: token }]
                  optional: true
              - secret:
                  name: {{ include "flotilla.tlsSecret" $ }}
                  items: [{ key: ca.crt, path: ca.crt }]
                  optional: true
{{- end }}
{{- end }}
