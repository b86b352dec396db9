# Creates a private authority and the secret `flotilla-tls` with cert-manager, which also renews the
# certificate. Nodes use a renewed certificate without a restart. All pods share the certificate, so
# it must contain the names and URIs of all nodes. Before you add nodes, add their names and URIs
# here. Replace `default` if you use another namespace. If you have an authority, use only the last
# document of this file, and set its issuer.
#
# scripts/manifests.ts generates this file from deploy/helm/flotilla.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: flotilla-self-signed }
spec: { selfSigned: {} }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: flotilla }
spec: { ca: { secretName: flotilla-authority } }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: flotilla-authority }
spec:
  secretName: flotilla-authority
  isCA: true
  commonName: flotilla authority
  duration: 87600h
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: flotilla-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: flotilla-tls }
spec:
  secretName: flotilla-tls
  duration: 2160h
  privateKey: { algorithm: ECDSA, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  issuerRef: { "name": "flotilla" }
  # Names under which clients and nodes reach the cluster.
  dnsNames:
    - localhost
    - flotilla
    - flotilla.default
    - flotilla.default.svc
    - flotilla.default.svc.cluster.local
    - flotilla-0.flotilla-peers
    - flotilla-1.flotilla-peers
    - flotilla-2.flotilla-peers
  # Nodes accept a connection from another node only if the certificate contains the URI of that
  # node.
  uris:
    - flotilla://flotilla/node/flotilla-0
    - flotilla://flotilla/node/flotilla-1
    - flotilla://flotilla/node/flotilla-2
