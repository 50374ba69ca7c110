{{- define "revoq.resize-pod" -}}
restartPolicy: Never
containers:
  - name: resize
    {{- include "revoq.job-container" . | nindent 4 }}
    env:
      - name: REVOQ_CONTROL_SECRET
        valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
    {{- if include "revoq.has-hooks" . }}
      {{- /* The hook runs before the ConfigMap changes. */}}
      - {name: REVOQ_RESIZE_FROM, valueFrom: {configMapKeyRef: { {{- include "revoq.replicas-key" . }}, optional: true}}}
    command: [revoqctl, cluster, resize, {{ include "revoq.replicas" (list . "named") | quote }}]
    {{- else }}
      {{- /* A Job that is still retrying must not undo a later change. */}}
      - {name: REPLICAS, valueFrom: {configMapKeyRef: { {{- include "revoq.replicas-key" . }}}}}
    command: [revoqctl, cluster, resize, $(REPLICAS)]
    {{- end }}
{{- end }}

{{- /*
Updates the cluster's membership. As a hook, it does so before the number of pods changes. Otherwise the pods that are removed keep
serving until the quorum no longer depends on them.

An upgrade runs the hook only if the replica list changes. A rollback always runs the hook, because Helm does not render the chart
again for it.
*/}}
{{- $name := printf "%s-control" (include "revoq.name" .) }}
{{- $replicas := include "revoq.replicas" (list . "named") }}
{{- $deployed := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "replicas" "" }}
{{- $hooks := eq $deployed $replicas | ternary "pre-rollback" "pre-upgrade,pre-rollback" }}
{{- if not (include "revoq.has-hooks" .) }}{{ $hooks = "" }}{{ end }}
{{- $limits := toYaml (dict "backoffLimit" 5 "activeDeadlineSeconds" 180) }}
{{ include "revoq.release-job" (list . "resize" .Values.jobs (include "revoq.resize-pod" .) $hooks $limits) }}
