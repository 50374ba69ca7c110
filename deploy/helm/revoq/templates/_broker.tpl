{{/* The pod of a broker node. */}}
{{- define "revoq.broker-pod" -}}
{{- /* The sources of the files in /etc/revoq. */}}
{{- $files := list }}
{{- with include "revoq.tls-secret" . }}
{{- $files = append $files (dict "secret" (dict "name" .)) }}
{{- end }}
{{- if include "revoq.broker-file" . }}
{{- $files = append $files (dict "configMap" (dict "name" (printf "%s-broker" (include "revoq.name" .)))) }}
{{- end }}
# The drain, plus the longest `cut_deadline` (60 s) and the rest of the shutdown (26 s).
terminationGracePeriodSeconds: {{ add (include "revoq.drain-seconds" .) 86 }}
containers:
  - name: broker
    image: {{ include "revoq.image" . }}
    command: [revoq-broker]
    env: {{- include "revoq.env" (list . "broker" (include "revoq.broker-env" .)) | nindent 6 }}
    ports:
      {{- range include "revoq.broker-ports" . | fromYaml }}
      - {name: {{ .target | quote }}, containerPort: {{ int .containerPort }}, protocol: {{ .protocol }}}
      {{- end }}
      - {name: http, containerPort: 7480, protocol: TCP}
      - {name: mesh, containerPort: 7490, protocol: TCP}
    startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 1, failureThreshold: 60}
    {{- /* If a terminating pod fails this probe, kube-proxy closes its node port and moves its QUIC flows to other pods. */}}
    readinessProbe: {httpGet: {path: "/readyz?ignore=shutdown", port: http}, periodSeconds: 2}
    livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 6}
    securityContext: {{ include "revoq.container-security" . }}
    resources: {{- toYaml .Values.broker.resources | nindent 6 }}
    volumeMounts:
      - {name: revoq-runtime, mountPath: /run/revoq}
      {{- if $files }}
      - {name: files, mountPath: /etc/revoq, readOnly: true}
      {{- end }}
volumes:
  # Survives a restart of the container, so that the new process can identify itself as the successor of the old one.
  - {name: revoq-runtime, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  {{- with $files }}
  - {name: files, projected: {sources: {{ toJson . }}}}
  {{- end }}
{{- end }}

{{- define "revoq.broker-env" -}}
{{- $listeners := include "revoq.listeners" . | fromYaml }}
- {name: REVOQ_BROKER_CONTROL_PLANE, value: {{ include "revoq.replicas" (list . "possible") | quote }}}
{{- if eq (.Values.logFormat | default "text") "json" }}
- {name: REVOQ_BROKER_LOG_FORMAT, value: json}
{{- end }}
- name: REVOQ_BROKER_JOIN_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: brokers}}
- {name: REVOQ_BROKER_HTTP_LISTEN, value: "[::]:7480"}
- {name: REVOQ_BROKER_MESH_LISTEN, value: "[::]:7490"}
- {name: REVOQ_BROKER_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- range $kind := list "tls" "tcp" "wss" "ws" "quic" }}
- name: REVOQ_BROKER_{{ upper $kind }}_LISTEN
  value: {{ hasKey $.Values.broker.service.ports $kind | ternary (printf "[::]:%v" (get $listeners $kind)) "off" | quote }}
{{- end }}
{{- if include "revoq.broker-file" . }}
- {name: REVOQ_BROKER_CONFIG, value: /etc/revoq/broker.toml}
{{- end }}
{{- if include "revoq.tls-secret" . }}
- {name: REVOQ_BROKER_TLS_CERTIFICATE, value: /etc/revoq/tls.crt}
- {name: REVOQ_BROKER_TLS_KEY, value: /etc/revoq/tls.key}
{{- else }}
- name: REVOQ_BROKER_TLS_NAMES
  value: {{ concat .Values.broker.names (include "revoq.service-names" . | fromYamlArray) | join "," | quote }}
{{- end }}
{{- if eq (toString .Values.broker.wssRequestCertificate) "false" }}
- {name: REVOQ_BROKER_WSS_REQUEST_CERTIFICATE, value: "false"}
{{- end }}
{{- with .Values.broker.trustedProxies }}
- {name: REVOQ_BROKER_TRUSTED_PROXIES, value: {{ join "," . | quote }}}
{{- end }}
{{- if hasKey .Values.broker.service.ports "est" }}
- {name: REVOQ_BROKER_EST_LISTEN, value: "[::]:{{ $listeners.est }}"}
{{- end }}
- {name: REVOQ_BROKER_RUNTIME_DIRECTORY, value: /run/revoq}
- {name: REVOQ_BROKER_LIMITS_BY_MEMORY, value: "true"}
- {name: REVOQ_BROKER_DRAIN_DELAY, value: 5s}
- {name: REVOQ_BROKER_DRAIN_DURATION, value: {{ .Values.broker.drainSeconds }}s}
{{- end }}

{{/* The seconds from SIGTERM until a broker node has disconnected its last client. */}}
{{- define "revoq.drain-seconds" -}}
{{- $settings := .Values.broker.settings | default dict -}}
{{- $start := toDate "2006-01-02T15:04:05Z07:00" "1970-01-01T00:00:00Z" -}}
{{- $delay := $settings.drain_delay | default "5s" | toString | nospace -}}
{{- $duration := $settings.drain_duration | default (printf "%ds" (int .Values.broker.drainSeconds)) | toString | nospace -}}
{{ $start | dateModify $delay | dateModify $duration | unixEpoch }}
{{- end }}

{{/*
The Deployment's `replicas` while the autoscaler is enabled, or nothing if the field can be left out.

Kubernetes resets the field to 1 when a tool stops setting it, so an upgrade repeats the current number. With server-side
apply, that is necessary only until the autoscaler takes over the field, and would cause conflicts afterwards. A tool that only
renders the chart cannot read the current number, and gets the minimum.
*/}}
{{- define "revoq.autoscaled-replicas" -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-broker" (include "revoq.name" .)) }}
{{- $isApplied := false }}
{{- $isOwned := false }}
{{- range .metadata.managedFields }}
{{- if eq .operation "Apply" }}
{{- $isApplied = true }}
{{- $isOwned = or $isOwned (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") }}
{{- end }}
{{- end }}
{{- if or $isOwned (not $isApplied) }}{{ max .spec.replicas $.Values.broker.replicas }}{{ end }}
{{- else }}
{{- if not .Values.broker.omitReplicas }}{{ .Values.broker.replicas }}{{ end }}
{{- end }}
{{- end }}
