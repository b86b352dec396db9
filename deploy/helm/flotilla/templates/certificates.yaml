{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "flotilla.name" . }}
{{- $sets := (include "flotilla.sets" . | fromJson).sets }}
{{- if not .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: {{ $name }}-self-signed }
spec: { selfSigned: {} }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: {{ $name }}-authority }
spec:
  secretName: {{ $name }}-authority
  isCA: true
  commonName: {{ $name }} authority
  duration: 87600h
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: {{ $name }} }
spec: { ca: { secretName: {{ $name }}-authority } }
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: {{ $name }}-tls }
spec:
  secretName: {{ include "flotilla.tlsSecret" . }}
  duration: 2160h
  privateKey: { algorithm: ECDSA, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  issuerRef: {{ .Values.tls.issuerRef | default (dict "name" $name) | toJson }}
  # Names under which clients reach the cluster.
  dnsNames:
    - localhost
    {{- range $set := $sets }}
    {{- range include "flotilla.serviceNames" (dict "root" $ "name" $set.name) | splitList "," }}
    - {{ . }}
    {{- end }}
    {{- range until (int $set.count) }}
    - {{ $set.name }}-{{ . }}.{{ $set.name }}-peers
    - {{ $set.name }}-{{ . }}.{{ $set.name }}-peers.{{ $.Release.Namespace }}.svc
    {{- end }}
    {{- end }}
    {{- $addresses := list }}
    {{- range .Values.tls.extraNames }}
    {{- if regexMatch "^[0-9.]+$" . }}
    {{- $addresses = append $addresses . }}
    {{- else }}
    - {{ . | quote }}
    {{- end }}
    {{- end }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  # Nodes accept a connection from another node only if the certificate contains the URI of that
  # node. A node that is leaving still needs its URI, so these are those of all possible pods.
  uris:
    {{- range list $name (printf "%s-reader" $name) }}
    {{- range include "flotilla.possiblePods" . | splitList "," }}
    - flotilla://flotilla/node/{{ . }}
    {{- end }}
    {{- end }}
{{- end }}
