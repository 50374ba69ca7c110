{{- define "revoq.backup-pod" -}}
{{- $backup := .Values.backup -}}
restartPolicy: Never
containers:
  - name: backup
    {{- include "revoq.job-container" . | nindent 4 }}
    command:
      - revoqctl
      {{- range splitList "," (include "revoq.replicas" (list .)) }}
      - --endpoint={{ . }}
      {{- end }}
      - cluster
      - backup
      - --keep={{ $backup.keep }}
      - --every={{ $backup.every }}
      {{- if eq (toString $backup.messages) "false" }}
      - --no-messages
      {{- end }}
      - /backup/{{ $backup.folder }}
    env:
      - name: REVOQ_CONTROL_SECRET
        valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
    volumeMounts:
      - {name: backup, mountPath: /backup}
volumes:
  - {name: backup, persistentVolumeClaim: {claimName: {{ $backup.claim | quote }}}}
{{- end }}

{{- if .Values.backup.schedule }}
{{- if not .Values.backup.claim }}
{{- fail "backup.claim is needed with backup.schedule: the name of a PersistentVolumeClaim" }}
{{- end }}
{{- $jobs := .Values.jobs | default dict }}
apiVersion: {{ semverCompare ">=1.21-0" .Capabilities.KubeVersion.Version | ternary "batch/v1" "batch/v1beta1" }}
kind: CronJob
metadata:
  name: {{ include "revoq.name" . }}-backup
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      {{ include "revoq.cron-deadline" . }}
      template:
        metadata: {{- include "revoq.pod-metadata" (list . "backup" $jobs) | nindent 10 }}
        spec: {{- include "revoq.pod" (list . "backup" $jobs (include "revoq.backup-pod" .)) | nindent 10 }}
{{- end }}
