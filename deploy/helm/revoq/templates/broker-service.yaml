{{- $name := printf "%s-broker" .Release.Name }}
{{- $services := dict "" .Values.broker.service }}
{{- if .Values.broker.proxyService.ports }}
{{- $_ := set $services "-proxy" .Values.broker.proxyService }}
{{- end }}
{{- range $suffix, $service := $services }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}{{ $suffix }}
  labels: {{- include "revoq.labels" (list $ "broker") | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- merge (omit ($service.spec | default dict) "selector" "ports") (dict "type" $service.type) | toYaml | nindent 2 }}
  selector: {{- include "revoq.selector" (list $ "broker") | nindent 4 }}
  ports:
    {{- range $kind, $port := $service.ports }}
    - {name: {{ $kind }}, port: {{ $port }}, targetPort: {{ $kind }}{{ $suffix }}, protocol: {{ eq $kind "quic" | ternary "UDP" "TCP" }}}
    {{- end }}
---
{{- end }}
{{- with .Values.broker.proxyService.ports }}
{{- $listeners := include "revoq.listeners" $ | fromYaml }}
# Additional listeners that require a PROXY protocol header.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "revoq.labels" (list $ "broker") | nindent 4 }}
data:
  broker.toml: |
    {{- range $kind, $port := . }}
    [[listener]]
    kind = {{ $kind | quote }}
    listen = "[::]:{{ get $listeners (printf "%s-proxy" $kind) }}"
    proxy_protocol = true
    {{- end }}
{{- end }}
