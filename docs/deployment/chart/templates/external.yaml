{{- /* One Service for each pod. The index -1 stands for the bootstrap Service. */ -}}
{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- range $index := untilStep -1 (int .Values.replicas) 1 }}
{{- $suffix := "-external" }}
{{- $host := include "rivven.externalBootstrapHost" $ }}
{{- if ge $index 0 }}
{{- $suffix = printf "-%d-external" $index }}
{{- $host = include "rivven.externalHost" (list $ $index) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "rivven.metadata" (list $ $suffix) | nindent 2 }}
  {{- with $external.annotations }}
  annotations: {{ toJson . | replace "{host}" $host | replace "{name}" (print (include "rivven.name" $) $suffix) }}
  {{- end }}
spec:
  type: {{ $external.type }}
  {{- if ne $external.type "ClusterIP" }}
  externalTrafficPolicy: {{ $external.externalTrafficPolicy }}
  {{- end }}
  {{- if eq $external.type "LoadBalancer" }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "rivven.nodeSelector" $ | nindent 4 }}
  {{- if ge $index 0 }}
    statefulset.kubernetes.io/pod-name: {{ include "rivven.name" $ }}-{{ $index }}
  # A node may lead partitions while its pod is not ready or is terminating.
  publishNotReadyAddresses: true
  {{- end }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort 1 $index }}
      {{- end }}
{{- end }}
{{- end }}
