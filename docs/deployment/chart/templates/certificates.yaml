{{- $name := include "rivven.name" . }}
{{- with .Values.tls.certManager }}
{{- if .enabled }}
{{- if not .issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "rivven.metadata" (list $ "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "rivven.metadata" (list $ "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h
  # Clients would not trust a CA with a new key.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "rivven.metadata" (list $ "-ca") | nindent 2 }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- $service := printf "%s.%s" $name $.Release.Namespace }}
{{- $hosts := list (printf "*.%s" (include "rivven.domain" $)) $name $service (print $service ".svc") (print $service ".svc." $.Values.clusterDomain) }}
{{- with $.Values.external }}
{{- if .enabled }}
{{- /* A wildcard also covers the pods that are added later. */}}
{{- $hosts = concat $hosts .hosts (list (include "rivven.externalBootstrapHost" $) (and .domain (print "*." .domain))) }}
{{- end }}
{{- end }}
{{- /* The last two are for port forwarding. */}}
{{- $hosts = concat $hosts .extraDnsNames (list "localhost" "127.0.0.1") | compact | uniq }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "rivven.metadata" (list $ "") | nindent 2 }}
spec:
  secretName: {{ include "rivven.tlsSecret" $ }}
  duration: {{ .duration }}
  commonName: {{ $name }}
  {{- range $key, $takesAddresses := dict "dnsNames" false "ipAddresses" true }}
  {{ $key }}:
    {{- range $hosts }}
    {{- if eq (regexMatch "^[0-9.]+$" .) $takesAddresses }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
  {{- end }}
  usages: [digital signature, server auth]
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: {{ .issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
{{- end }}
{{- end }}
