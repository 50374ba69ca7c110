{{- /* The name depends on the text, so that a Job that is still retrying cannot prune with the file of another revision. */}}
{{- define "revoq.apply-file" -}}
apply-{{ sha256sum .Values.apply.file | trunc 8 }}.toml
{{- end }}

{{- /* Takes (list $ VARIABLE), where VARIABLE is the one that the hooks below set. */}}
{{- define "revoq.apply-pod" -}}
{{- $variable := index . 1 -}}
{{- with index . 0 -}}
{{- $needsHook := and .Values.apply.prune (include "revoq.has-hooks" .) -}}
restartPolicy: Never
containers:
  - name: apply
    {{- include "revoq.job-container" . | nindent 4 }}
    command:
      - revoqctl
      {{- range splitList "," (include "revoq.replicas" (list .)) }}
      - --endpoint={{ . }}
      {{- end }}
      {{- /* A new cluster may not exist yet. */}}
      - --timeout=2m
      - apply
      - /etc/revoq/{{ include "revoq.apply-file" . }}
      {{- if $needsHook }}
      - $({{ $variable }})
      {{- else if .Values.apply.prune }}
      - --prune
      - --yes
      {{- end }}
    {{- if $needsHook }}
    envFrom:
      - configMapRef: {name: {{ include "revoq.name" . }}-apply-upgrade, optional: true}
      - configMapRef: {name: {{ include "revoq.name" . }}-apply-rollback, optional: true}
    {{- end }}
    env:
      - name: REVOQ_CONTROL_SECRET
        valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
    volumeMounts:
      - {name: revoq-apply, mountPath: /etc/revoq, readOnly: true}
volumes:
  - {name: revoq-apply, configMap: {name: {{ include "revoq.name" . }}-apply}}
{{- end }}
{{- end }}

{{- /* Empty if not. The Job's credential could change a restored cluster before its lost changes are repeated. */}}
{{- define "revoq.is-restoring" -}}
{{- if or .Values.control.restore (.Values.archive | default dict).restoreFrom }}true{{ end -}}
{{- end }}

{{- define "revoq.apply-limits" -}}
activeDeadlineSeconds: 600
{{- if semverCompare ">=1.26-0" .Capabilities.KubeVersion.Version }}
{{- /* Retries everything but an invalid file. Helm 3 notices a failed Job only by its backoff limit, and would miss `FailJob`. */}}
backoffLimit: 0
podFailurePolicy:
  rules:
    - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
    {{- /* The schemas of older Kubernetes versions require `onPodConditions`. */}}
    - {action: Ignore, onExitCodes: {containerName: apply, operator: NotIn, values: [2]}, onPodConditions: []}
{{- else }}
backoffLimit: 5
{{- end }}
{{- end }}

{{- $apply := .Values.apply | default dict }}
{{- if $apply.file }}
{{- $files := merge (dict (include "revoq.apply-file" .) $apply.file) ($apply.files | default dict) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "revoq.name" . }}-apply
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" (list . "apply") | nindent 4 }}
data: {{- toYaml $files | nindent 2 }}

{{- /*
A rollback must not prune, because a deleted authority cannot be created again. It creates the same Job as the upgrade did, so only
a hook can tell the two apart. Each hook sets the Job's last argument, in a variable that no other revision uses, and the rollback's
takes precedence. If neither has run, the argument is invalid and the Job changes nothing. The hooks also exist without
`apply.prune`, to replace those of earlier revisions.
*/}}
{{- $variable := printf "PRUNE_NEEDS_HELM_HOOKS_%s" (randAlpha 8 | upper) }}
{{- if include "revoq.has-hooks" . }}
{{- range $event, $argument := dict "upgrade" "--prune" "rollback" "--yes" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "revoq.name" $ }}-apply-{{ $event }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" (list $ "apply") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if eq $event "upgrade" }}pre-install,{{ end }}pre-{{ $event }}
data:
  {{ $variable }}: {{ $argument | quote }}
{{- end }}
{{- end }}

{{- /* The Job is no hook, because `helm --wait` would run it only after the pods that need its logins are ready. */}}
{{- $values := deepCopy (.Values.jobs | default dict) }}
{{- range list "extraEnv" "extraEnvFrom" "extraVolumes" "extraVolumeMounts" }}
{{- $_ := set $values . (concat (get $values . | default list) (get $apply . | default list)) }}
{{- end }}
{{- if not (include "revoq.is-restoring" .) }}
{{ include "revoq.release-job" (list . "apply" $values (include "revoq.apply-pod" (list . $variable)) "" (include "revoq.apply-limits" .)) }}
{{- end }}
{{- else if or $apply.files $apply.prune }}
{{- fail "apply.file is needed with apply.files and apply.prune" }}
{{- end }}
