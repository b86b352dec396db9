{{- define "flotilla.podBasics" -}}
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.fixedUser) "false" }}
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  {{- end }}
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "flotilla.containerBasics" -}}
image: {{ include "flotilla.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}

{{/*
Issues the certificate of one pod. Helm cannot do that, because the certificate needs the node's
URI. Only this container sees the key of the authority, which Helm writes in another form than PKCS 8.
*/}}
{{- define "flotilla.certificateContainer" -}}
- name: certificate
  {{- include "flotilla.containerBasics" .root | nindent 2 }}
  command:
    - sh
    - -ec
    - |
      cp /run/flotilla/authority/ca.crt /work
      node -p 'crypto.createPrivateKey(fs.readFileSync(0)).export({ type: "pkcs8", format: "pem" })' \
        </run/flotilla/authority/ca.key >/work/ca.key
      flotilla certs --out /work --nodes "$POD" --names "$NAMES" --days 3650
      cp "/work/$POD"/* /run/flotilla/tls
      rm -r /work/*
  env:
    - name: POD
      valueFrom: { fieldRef: { fieldPath: metadata.name } }
    - name: NAMES
      value: {{ include "flotilla.serviceNames" . }},{{ include "flotilla.serviceNames" (dict "root" .root "name" (printf "$(POD).%s-peers" .name)) }}{{ range .root.Values.tls.extraNames }},{{ . }}{{ end }}
  resources:
    requests: { cpu: {{ .root.Values.requests.cpu | quote }}, memory: 128Mi }
    limits: { memory: 256Mi }
  volumeMounts:
    - { name: authority, mountPath: /run/flotilla/authority, readOnly: true }
    - { name: work, mountPath: /work }
    - { name: tls, mountPath: /run/flotilla/tls }
{{- end -}}
