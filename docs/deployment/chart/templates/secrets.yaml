{{- /* Generated Secrets. They outlive the release, as the volumes do, and an upgrade takes over their present values. */ -}}
{{- /* The value is missing after `helm upgrade --reuse-values` from an older chart. */ -}}
{{- $generates := ne (toString .Values.generateSecrets) "false" }}
{{- with .Values.clusterSecret }}
{{- if not .existingSecret }}
{{- if not $generates }}
{{- fail "generateSecrets=false needs clusterSecret.existingSecret" }}
{{- end }}
{{- $present := (lookup "v1" "Secret" $.Release.Namespace (printf "%s-cluster" (include "rivven.name" $))).data | default dict }}
# Each `helm template` gives this Secret a new value. If you apply its output, as Argo CD does, set generateSecrets=false.
apiVersion: v1
kind: Secret
metadata:
  {{- include "rivven.metadata" (list $ "-cluster") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- if and $present (not (hasKey $present .key)) }}
  {{- fail (printf "the generated Secret has no key %s, and a new secret would split the cluster; restore clusterSecret.key" .key) }}
  {{- end }}
  {{ quote .key }}: {{ get $present .key | default (randAlphaNum 44 | b64enc) | quote }}
  {{- with .previousKey }}
  {{ quote . }}: {{ get $present . | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- range prepend (include "rivven.users" . | fromJsonArray) .Values.auth.admin }}
{{- if not .existingSecret }}
{{- if not $generates }}
{{- fail (printf "generateSecrets=false needs an existingSecret for the user %s; set it in auth.admin, auth.users or monitoring.user" .name) }}
{{- end }}
{{- $present := (lookup "v1" "Secret" $.Release.Namespace (include "rivven.userSecret" (list $ .))).data | default dict }}
---
# Each `helm template` gives this Secret a new value. If you apply its output, as Argo CD does, set generateSecrets=false.
apiVersion: v1
kind: Secret
metadata:
  {{- include "rivven.metadata" (list $ (printf "-user-%s" (include "rivven.userSlug" .name))) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  username: {{ b64enc .name | quote }}
  password: {{ get $present "password" | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- end }}
{{- end }}
