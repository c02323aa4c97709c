{{- $users := include "rivven.users" . | fromJsonArray }}
{{- if $users }}
{{- $steps := list }}
{{- range $user := $users }}
{{- $password := printf "--new-password-file=/etc/rivven/users/%s" .name }}
{{- $steps = append $steps (dict "name" (print "create-" .name) "args" (list "user" "create" .name "--if-not-exists" $password)) }}
{{- $steps = append $steps (dict "name" (print "password-" .name) "args" (list "user" "set-password" .name $password)) }}
{{- range $index, $flags := .acls }}
{{- $args := concat (list "acl" "add" "--principal" $user.name) (regexSplit " +" (trim $flags) -1) }}
{{- $steps = append $steps (dict "name" (printf "acl-%d-%s" $index $user.name) "args" $args) }}
{{- end }}
{{- end }}
# Creates the users and their ACLs. It is no hook, because it must wait until the pods run with logins, however long
# that takes. The image has no shell, so each command is a container, and they run in order.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "rivven.metadata" (list . (printf "-users-%d" .Release.Revision)) | nindent 2 }}
spec:
  backoffLimit: 100
  template:
    {{- include "rivven.jobPod" . | nindent 4 }}
      restartPolicy: OnFailure
      {{- range $kind, $containers := dict "initContainers" (initial $steps) "containers" (list (last $steps)) }}
      {{ $kind }}:
        {{- range $containers }}
        - name: {{ .name }}
          {{- include "rivven.container" $ | nindent 10 }}
          args: {{ toJson .args }}
          env:
            {{- include "rivven.jobVariables" $ | nindent 12 }}
          resources: {{ toJson $.Values.jobs.resources }}
          volumeMounts:
            {{- include "rivven.clientMounts" $ | nindent 12 }}
            - { name: users, mountPath: /etc/rivven/users, readOnly: true }
        {{- end }}
      {{- end }}
      volumes:
        {{- include "rivven.clientVolumes" (list . false) | nindent 8 }}
        - name: users
          projected:
            defaultMode: 288
            sources:
              {{- range $users }}
              - secret:
                  name: {{ include "rivven.userSecret" (list $ .) | quote }}
                  items: [{ key: password, path: {{ quote .name }} }]
              {{- end }}
{{- end }}
