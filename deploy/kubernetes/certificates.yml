# Creates a private authority and the secret `flotilla-tls` with cert-manager, which also renews the
# certificate. Nodes use a renewed certificate without a restart. All pods share the certificate, so
# it must contain the names and URIs of all nodes. Before you add nodes, add their two names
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
  # Names under which clients reach the cluster.
  dnsNames:
    - localhost
    - flotilla
    - flotilla.default
    - flotilla.default.svc
    - flotilla.default.svc.cluster.local
    - flotilla-0.flotilla-peers
    - flotilla-0.flotilla-peers.default.svc
    - flotilla-1.flotilla-peers
    - flotilla-1.flotilla-peers.default.svc
    - flotilla-2.flotilla-peers
    - flotilla-2.flotilla-peers.default.svc
  # Nodes accept a connection from another node only if the certificate contains the URI of that
  # node. A node that is leaving still needs its URI, so these are those of all possible pods.
  uris:
    - flotilla://flotilla/node/flotilla-0
    - flotilla://flotilla/node/flotilla-1
    - flotilla://flotilla/node/flotilla-2
    - flotilla://flotilla/node/flotilla-3
    - flotilla://flotilla/node/flotilla-4
    - flotilla://flotilla/node/flotilla-5
    - flotilla://flotilla/node/flotilla-6
    - flotilla://flotilla/node/flotilla-7
    - flotilla://flotilla/node/flotilla-8
    - flotilla://flotilla/node/flotilla-9
    - flotilla://flotilla/node/flotilla-10
    - flotilla://flotilla/node/flotilla-11
    - flotilla://flotilla/node/flotilla-12
    - flotilla://flotilla/node/flotilla-13
    - flotilla://flotilla/node/flotilla-14
    - flotilla://flotilla/node/flotilla-15
    - flotilla://flotilla/node/flotilla-16
    - flotilla://flotilla/node/flotilla-17
    - flotilla://flotilla/node/flotilla-18
    - flotilla://flotilla/node/flotilla-19
    - flotilla://flotilla/node/flotilla-20
    - flotilla://flotilla/node/flotilla-21
    - flotilla://flotilla/node/flotilla-22
    - flotilla://flotilla/node/flotilla-23
    - flotilla://flotilla/node/flotilla-24
    - flotilla://flotilla/node/flotilla-25
    - flotilla://flotilla/node/flotilla-26
    - flotilla://flotilla/node/flotilla-27
    - flotilla://flotilla/node/flotilla-28
    - flotilla://flotilla/node/flotilla-29
    - flotilla://flotilla/node/flotilla-30
    - flotilla://flotilla/node/flotilla-31
    - flotilla://flotilla/node/flotilla-reader-0
    - flotilla://flotilla/node/flotilla-reader-1
    - flotilla://flotilla/node/flotilla-reader-2
    - flotilla://flotilla/node/flotilla-reader-3
    - flotilla://flotilla/node/flotilla-reader-4
    - flotilla://flotilla/node/flotilla-reader-5
    - flotilla://flotilla/node/flotilla-reader-6
    - flotilla://flotilla/node/flotilla-reader-7
    - flotilla://flotilla/node/flotilla-reader-8
    - flotilla://flotilla/node/flotilla-reader-9
    - flotilla://flotilla/node/flotilla-reader-10
    - flotilla://flotilla/node/flotilla-reader-11
    - flotilla://flotilla/node/flotilla-reader-12
    - flotilla://flotilla/node/flotilla-reader-13
    - flotilla://flotilla/node/flotilla-reader-14
    - flotilla://flotilla/node/flotilla-reader-15
    - flotilla://flotilla/node/flotilla-reader-16
    - flotilla://flotilla/node/flotilla-reader-17
    - flotilla://flotilla/node/flotilla-reader-18
    - flotilla://flotilla/node/flotilla-reader-19
    - flotilla://flotilla/node/flotilla-reader-20
    - flotilla://flotilla/node/flotilla-reader-21
    - flotilla://flotilla/node/flotilla-reader-22
    - flotilla://flotilla/node/flotilla-reader-23
    - flotilla://flotilla/node/flotilla-reader-24
    - flotilla://flotilla/node/flotilla-reader-25
    - flotilla://flotilla/node/flotilla-reader-26
    - flotilla://flotilla/node/flotilla-reader-27
    - flotilla://flotilla/node/flotilla-reader-28
    - flotilla://flotilla/node/flotilla-reader-29
    - flotilla://flotilla/node/flotilla-reader-30
    - flotilla://flotilla/node/flotilla-reader-31
