{{- $name := include "flotilla.name" . }}
{{- $account := include "flotilla.account" . }}
{{- if ne (toString (.Values.serviceAccount).create) "false" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account | quote }}
  labels: { app.kubernetes.io/name: {{ $name }} }
  {{- with (.Values.serviceAccount).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
{{- if .Values.rollout.enabled }}
{{- $voters := include "flotilla.possiblePods" $name | splitList "," }}
{{- $readers := include "flotilla.possiblePods" (printf "%s-reader" $name) | splitList "," }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-guard
  labels: { app.kubernetes.io/name: {{ $name }} }
rules:
  # A role can allow this only for its own namespace.
  - { apiGroups: [""], resources: [namespaces], verbs: [get] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  - { apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ $name }}-turns] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}, {{ $name }}-reader] }
  - { apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ concat $voters $readers | toJson }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $voters }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-guard
  labels: { app.kubernetes.io/name: {{ $name }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-guard }
subjects: [{ kind: ServiceAccount, name: {{ $account | quote }} }]
---
# Pods that are about to stop record that here, so that each counts the others as stopped.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-turns
  labels: { app.kubernetes.io/name: {{ $name }} }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-guard
  labels: { app.kubernetes.io/name: {{ $name }} }
data:
  {{- (.Files.Glob "guard/*.ts").AsConfig | nindent 2 }}
{{- end }}
