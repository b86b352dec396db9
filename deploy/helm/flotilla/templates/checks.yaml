{{- /* Refuses combinations of values with which no node would start. */ -}}
{{- if gt (len (include "flotilla.name" .)) 45 }}
{{- fail "The name of the release is too long for the names of its pods: use at most 36 characters" }}
{{- end }}
{{- with .Values.backups }}
{{- if and (or .continuous .keySecret) (not .target) }}
{{- fail "backups.continuous and backups.keySecret need backups.target" }}
{{- end }}
{{- if and (hasPrefix "/" .target) (not .existingClaim) }}
{{- fail "A folder as backups.target needs backups.existingClaim" }}
{{- end }}
{{- end }}
{{- if and .Values.tls.existingSecret (ne .Values.tls.source "secret") }}
{{- fail "tls.existingSecret needs tls.source=secret" }}
{{- end }}
{{- if and .Values.tls.issuerRef (ne .Values.tls.source "cert-manager") }}
{{- fail "tls.issuerRef needs tls.source=cert-manager" }}
{{- end }}
