{{/*
Access to the archive, for the replicas and the verify job. `archive` and any of its values may be absent after
`helm upgrade --reuse-values`.
*/}}

{{/* A location as the containers see it. Takes (list $ KEY), where KEY is `location` or `restoreFrom`. */}}
{{- define "revoq.archive-location" -}}
{{- $archive := (index . 0).Values.archive -}}
{{- $location := get $archive (index . 1) -}}
{{- if hasPrefix "s3://" $location -}}
{{ $location | quote }}
{{- else if $archive.claim -}}
{{ printf "/archive/%s" $location | quote }}
{{- else -}}
{{ fail (printf "archive.%s is a directory: set archive.claim, or use s3://BUCKET/PREFIX" (index . 1)) }}
{{- end -}}
{{- end }}

{{/* The secrets that decrypt backups and the archive. See docs/operations/rotation.md. */}}
{{- define "revoq.secrets-env" -}}
- name: REVOQ_CONTROL_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
- name: REVOQ_CONTROL_PREVIOUS_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: previous-replicas, optional: true}}
- name: REVOQ_CONTROL_RESTORE_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: restore, optional: true}}
{{- end }}

{{- define "revoq.s3-env" -}}
{{- $s3 := (.Values.archive | default dict).s3 | default dict -}}
{{- if $s3.secret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- {name: {{ . }}, valueFrom: {secretKeyRef: {name: {{ $s3.secret | quote }}, key: {{ . }}}}}
{{- end }}
{{- end }}
{{- with $s3.region }}
- {name: AWS_REGION, value: {{ . | quote }}}
{{- end }}
{{- with $s3.endpoint }}
- {name: AWS_ENDPOINT_URL, value: {{ . | quote }}}
{{- if hasPrefix "http://" . }}
- {name: AWS_ALLOW_HTTP, value: "true"}
{{- end }}
{{- end }}
{{- if $s3.caConfigMap }}
- {name: SSL_CERT_DIR, value: "/etc/ssl/certs:/etc/archive-ca"}
{{- end }}
{{- range $name, $value := $s3.env }}
- {name: {{ $name }}, value: {{ $value | quote }}}
{{- end }}
{{- end }}

{{/* Takes (list $ READ_ONLY). */}}
{{- define "revoq.archive-mounts" -}}
{{- $archive := (index . 0).Values.archive | default dict -}}
{{- if $archive.claim }}
- {name: revoq-archive, mountPath: /archive, readOnly: {{ index . 1 }}}
{{- end }}
{{- if ($archive.s3 | default dict).caConfigMap }}
- {name: revoq-archive-ca, mountPath: /etc/archive-ca, readOnly: true}
{{- end }}
{{- end }}

{{- define "revoq.archive-volumes" -}}
{{- $archive := .Values.archive | default dict -}}
{{- with $archive.claim }}
- {name: revoq-archive, persistentVolumeClaim: {claimName: {{ . | quote }}}}
{{- end }}
{{- with ($archive.s3 | default dict).caConfigMap }}
- {name: revoq-archive-ca, configMap: {name: {{ . | quote }}}}
{{- end }}
{{- end }}
