{{- if .Values.scaleDownHook.enabled }}
# Drains and removes the nodes that the running release has and this one lacks. If there are none, the command
# does not connect to the cluster, so an upgrade or a rollback can still repair a cluster that is down.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "rivven.metadata" (list . "-scale-down") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    {{- include "rivven.jobPod" . | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: retire
          {{- include "rivven.container" . | nindent 10 }}
          args: [retire, $(PRESENT_NODES), "--except={{ include "rivven.nodes" . }}", --if-exists, --yes]
          env:
            - name: PRESENT_NODES
              valueFrom: { configMapKeyRef: { name: {{ include "rivven.name" . }}, key: nodes } }
            {{- include "rivven.jobVariables" . | nindent 12 }}
          resources: {{ toJson .Values.jobs.resources }}
          volumeMounts:
            {{- include "rivven.clientMounts" . | nindent 12 }}
      # An upgrade that turns on TLS or logins creates their Secrets only after this Job.
      volumes:
        {{- include "rivven.clientVolumes" (list . true) | nindent 8 }}
{{- end }}
