{{- define "revoq.resize-pod" -}}
restartPolicy: Never
containers:
  - name: resize
    {{- include "revoq.job-container" . | nindent 4 }}
    command: [revoqctl, cluster, resize, {{ include "revoq.replicas" (list . "named") | quote }}]
    env:
      - name: REVOQ_CONTROL_SECRET
        valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
{{- end }}

{{- if .Values.control.resize }}
{{- /*
The hook needs a quorum, so an upgrade runs it only if the replica list changes. That list comes from the pod template,
because the StatefulSet may have been scaled by hand, or from the first pod while the StatefulSet is being recreated.

A rollback always runs the hook: Helm does not render the chart again for it, so the list cannot be compared.
*/}}
{{- $name := printf "%s-control" .Release.Name }}
{{- $statefulSet := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $pod := dig "spec" "template" dict $statefulSet | default (lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name)) }}
{{- $hooks := "pre-upgrade,pre-rollback" }}
{{- range dig "spec" "containers" list $pod }}
{{- range .env }}
{{- if and (eq .name "REVOQ_CONTROL_REPLICAS") (eq (.value | default "") (include "revoq.replicas" (list $ "named"))) }}
{{- $hooks = "pre-rollback" }}
{{- end }}
{{- end }}
{{- end }}
{{- $jobs := .Values.jobs | default dict }}
# Updates the cluster's membership before the number of pods changes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-resize
  labels: {{- include "revoq.labels" (list . "resize") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 5
  activeDeadlineSeconds: 180
  template:
    metadata: {{- include "revoq.pod-metadata" (list . "resize" $jobs) | nindent 6 }}
    spec: {{- include "revoq.pod" (list . "resize" $jobs.podSpec (include "revoq.resize-pod" .)) | nindent 6 }}
{{- end }}
