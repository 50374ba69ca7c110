{{/* The pod of a replica. */}}
{{- define "revoq.control-pod" -}}
# `timings.broker_wait` and `timings.quorum_wait`, plus the replica's own shutdown.
terminationGracePeriodSeconds: {{ add (include "revoq.drain-seconds" .) 25 (include "revoq.quorum-wait" .) 30 }}
containers:
  - name: control
    image: {{ include "revoq.image" . }}
    command: [revoq-control]
    env: {{- include "revoq.env" (list . "control" (include "revoq.control-env" .)) | nindent 6 }}
    ports:
      - {name: grpc, containerPort: 9440, protocol: TCP}
      - {name: http, containerPort: 9441, protocol: TCP}
      {{- if (.Values.control.revocationService | default dict).type }}
      - {name: revocation, containerPort: 9480, protocol: TCP}
      {{- end }}
      {{- if .Values.control.web.tlsSecret }}
      - {name: web, containerPort: 9443, protocol: TCP}
      {{- end }}
    {{- /* Only readiness waits for the message log, so a replica may take any time to catch up. */}}
    readinessProbe:
      httpGet: {path: "/readyz?rollout=true{{ if .Values.control.readinessIgnoresMessages }}&ignore=messages{{ end }}", port: http}
      periodSeconds: 2
      timeoutSeconds: 5
    {{- /* A process that hangs must not get the pod's long grace period. */}}
    {{- $grace := semverCompare ">=1.25-0" .Capabilities.KubeVersion.Version | ternary ", terminationGracePeriodSeconds: 60" "" }}
    startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 2, failureThreshold: 300{{ $grace }}}
    livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 6{{ $grace }}}
    securityContext: {{ include "revoq.container-security" . }}
    resources: {{- toYaml .Values.control.resources | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/revoq}
      {{- if .Values.control.web.tlsSecret }}
      - {name: web, mountPath: /etc/revoq, readOnly: true}
      {{- end }}
      {{- if .Values.control.restore }}
      - {name: backup, mountPath: /backup, readOnly: true}
      {{- end }}
      {{- if include "revoq.vault-volume" . }}
      - {name: revoq-vault, mountPath: /etc/vault, readOnly: true}
      {{- end }}
      {{- include "revoq.archive-mounts" (list . false) | nindent 6 }}
{{- if or .Values.control.web.tlsSecret .Values.control.restore (include "revoq.archive-volumes" .) (include "revoq.vault-volume" .) }}
volumes:
  {{- include "revoq.vault-volume" . | nindent 2 }}
  {{- include "revoq.archive-volumes" . | nindent 2 }}
  {{- with .Values.control.web.tlsSecret }}
  - {name: web, secret: {secretName: {{ . | quote }}}}
  {{- end }}
  {{- if .Values.control.restore }}
  - name: backup
    persistentVolumeClaim:
      claimName: {{ required "backup.claim is needed with control.restore" .Values.backup.claim | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* `timings.quorum_wait` in seconds. Before Kubernetes 1.25, a failed liveness probe waits as long, so it is shorter there. */}}
{{- define "revoq.quorum-wait" -}}
{{- $seconds := dig "quorumWaitSeconds" 86400 .Values.control | int -}}
{{ semverCompare ">=1.25-0" .Capabilities.KubeVersion.Version | ternary $seconds (min $seconds 600) }}
{{- end }}

{{/* The source of a variable with the replica list. It is not in the pod template, so that a resize restarts no replica. */}}
{{- define "revoq.replicas-key" -}}
name: {{ include "revoq.name" . }}-control, key: replicas
{{- end }}

{{- define "revoq.control-env" -}}
- {name: REVOQ_CONTROL_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: REVOQ_CONTROL_DATA, value: /var/lib/revoq}
- {name: REVOQ_CONTROL_HTTP_LISTEN, value: "[::]:9441"}
- {name: REVOQ_CONTROL_REPLICAS, valueFrom: {configMapKeyRef: { {{- include "revoq.replicas-key" . }}}}}
{{ include "revoq.secrets-env" . }}
- name: REVOQ_CONTROL_BROKER_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: brokers}}
- name: REVOQ_CONTROL_PREVIOUS_BROKER_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: previous-brokers, optional: true}}
# When all pods stop at once, the broker nodes need the replicas in order to leave the cluster.
- {name: REVOQ_CONTROL_TIMINGS_BROKER_WAIT, value: {{ min 3600 (add (include "revoq.drain-seconds" .) 25) }}s}
{{- with include "revoq.quorum-wait" . | int }}
- {name: REVOQ_CONTROL_TIMINGS_QUORUM_WAIT, value: {{ . }}s}
{{- end }}
# Lets revoqctl use the replica's credentials.
- {name: REVOQ_CONTEXT, value: /var/lib/revoq}
{{- if .Values.control.upgradeHold }}
- {name: REVOQ_CONTROL_UPGRADE_HOLD, value: "true"}
{{- end }}
{{- with .Values.control.restore }}
- {name: REVOQ_CONTROL_RESTORE, value: {{ printf "/backup/%s" . | quote }}}
{{- end }}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.restoreFrom }}
{{- if .Values.control.restore }}{{ fail "set only one of control.restore and archive.restoreFrom" }}{{ end }}
- {name: REVOQ_CONTROL_RESTORE, value: {{ include "revoq.archive-location" (list . "restoreFrom") }}}
{{- end }}
{{- range $key, $name := dict "drill" "DRILL" "dropLaterDenials" "DROP_LATER_DENIALS" }}
{{- if get $.Values.control $key }}
{{- if not (or $.Values.control.restore $archive.restoreFrom) }}{{ fail (printf "control.%s needs archive.restoreFrom or control.restore" $key) }}{{ end }}
- {name: REVOQ_CONTROL_{{ $name }}, value: "true"}
{{- end }}
{{- end }}
{{- if $archive.location }}
- {name: REVOQ_CONTROL_ARCHIVE, value: {{ include "revoq.archive-location" (list . "location") }}}
{{- with $archive.every }}
- {name: REVOQ_CONTROL_ARCHIVE_EVERY, value: {{ . | quote }}}
{{- end }}
{{- with $archive.keep }}
- {name: REVOQ_CONTROL_ARCHIVE_KEEP, value: {{ int . | quote }}}
{{- end }}
{{- end }}
{{- include "revoq.s3-env" . }}
{{- include "revoq.vault-env" . }}
{{- if eq (.Values.logFormat | default "text") "json" }}
- {name: REVOQ_CONTROL_LOG_FORMAT, value: json}
{{- end }}
{{- if .Values.control.web.tlsSecret }}
- {name: REVOQ_CONTROL_WEB_LISTEN, value: "[::]:9443"}
- {name: REVOQ_CONTROL_WEB_CERTIFICATE, value: /etc/revoq/tls.crt}
- {name: REVOQ_CONTROL_WEB_KEY, value: /etc/revoq/tls.key}
{{- end }}
{{- if (.Values.control.revocationService | default dict).type }}
- {name: REVOQ_CONTROL_REVOCATION_LISTEN, value: "[::]:9480"}
{{- end }}
{{- with .Values.control.web.hosts }}
- {name: REVOQ_CONTROL_CONSOLE_HOSTS, value: {{ join "," . | quote }}}
{{- end }}
{{- end }}
