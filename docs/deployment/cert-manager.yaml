# A CA, and the certificate that the nodes show to clients. cert-manager renews it after 60 days.
# To use an issuer that you have, keep only the last object and change its issuerRef.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: rivven-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: rivven-ca
spec:
  isCA: true
  commonName: rivven-ca
  secretName: rivven-ca
  duration: 87600h
  # Clients would not trust a CA with a new key.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: rivven-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: rivven-ca
spec:
  ca: { secretName: rivven-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: rivven
spec:
  secretName: rivven-tls
  duration: 2160h
  commonName: rivven
  dnsNames:
    # Each pod's advertised name.
    - "*.rivven-nodes.default.svc.cluster.local"
    # The bootstrap address.
    - rivven
    - rivven.default
    - rivven.default.svc
    - rivven.default.svc.cluster.local
    # Commands inside a pod, and port forwarding.
    - localhost
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth]
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: { name: rivven-ca }
