{{- /* Both secrets are created once. Like the volumes, they outlive the release. */ -}}
{{- $name := include "flotilla.name" . }}
{{- if not .Values.token.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: { app.kubernetes.io/name: {{ $name }} }
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- $present := (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- $present | default (dict "token" (randAlphaNum 64 | b64enc)) | toYaml | nindent 2 }}
{{- end }}
{{- if eq .Values.tls.source "chart" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "flotilla.tlsSecret" . }}
  labels: { app.kubernetes.io/name: {{ $name }} }
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (include "flotilla.tlsSecret" .)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $authority := genCAWithKey (printf "%s authority" $name) 3650 (genPrivateKey "ecdsa") }}
  ca.crt: {{ $authority.Cert | b64enc }}
  ca.key: {{ $authority.Key | b64enc }}
  {{- end }}
{{- end }}
