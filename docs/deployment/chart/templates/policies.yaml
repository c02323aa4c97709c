{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "rivven.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rivven.nodeSelector" . | nindent 6 }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "rivven.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "rivven.nodeSelector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "rivven.releaseSelector" $ | nindent 14 }}
    {{- $external := ternary .external list $.Values.external.enabled }}
    {{- range $port, $peers := dict "kafka" .clients "admin" .admin "external" $external }}
    {{- /* A rule with an empty list would admit everyone. */}}
    {{- if $peers }}
    - from: {{ toJson $peers }}
      ports: [{ port: {{ $port }} }]
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
