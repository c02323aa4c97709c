# A JSON patch for the StatefulSet: SASL over TLS and ACLs on the Kafka port, and a login on the admin port.

# A listener replaces the two addresses of the open port.
- { op: test, path: /spec/template/spec/containers/0/env/4/name, value: RIVVEN_ADVERTISED_CLIENT_ADDR }
- { op: remove, path: /spec/template/spec/containers/0/env/4 }
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_CLIENT_ADDR, value: "" }
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: RIVVEN_LISTENERS
    value: '{ name: default, protocol: sasl_ssl, addr: "0.0.0.0:9092", advertised_addr: "$(POD_NAME).$(DOMAIN):9092" }'
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_TLS_CERTIFICATE_FILE, value: /etc/rivven-tls/tls.crt }
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_TLS_KEY_FILE, value: /etc/rivven-tls/tls.key }
# Remove this if your issuer writes no ca.crt, as with ACME.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_TLS_CA_FILE, value: /etc/rivven-tls/ca.crt }
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_ACCESS_ACLS, value: enforce }
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: { name: RIVVEN_ACCESS_ADMIN_USER_FILE, value: /etc/rivven-admin/admin.credentials }

# The node reads the Secrets where they are mounted. A copy or a subPath would never be renewed.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: { name: tls, mountPath: /etc/rivven-tls, readOnly: true }
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: { name: admin, mountPath: /etc/rivven-admin, readOnly: true }
# 288 is 0440 in octal.
- op: add
  path: /spec/template/spec/volumes/-
  value: { name: tls, secret: { secretName: rivven-tls, defaultMode: 288 } }
- op: add
  path: /spec/template/spec/volumes/-
  value: { name: admin, secret: { secretName: rivven-admin, defaultMode: 288 } }
