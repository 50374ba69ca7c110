{{- if .Values.networkPolicy.enabled }}
{{- $metrics := .Values.networkPolicy.metricsFrom }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}-control
  labels: {{- include "revoq.labels" (list . "control") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "revoq.selector" (list . "control") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: revoq, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
      ports: [{port: grpc, protocol: TCP}]
    {{- if (.Values.control.adminService | default dict).type }}
    - ports: [{port: grpc, protocol: TCP}]
      {{- with .Values.networkPolicy.adminFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if (.Values.control.revocationService | default dict).type }}
    - ports: [{port: revocation, protocol: TCP}]
      {{- with .Values.networkPolicy.revocationFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if .Values.control.web.tlsSecret }}
    - ports: [{port: web, protocol: TCP}]
    {{- end }}
    {{- with $metrics }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: http, protocol: TCP}]
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}-broker
  labels: {{- include "revoq.labels" (list . "broker") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "revoq.selector" (list . "broker") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "revoq.selector" (list . "broker") | nindent 14 }}
      ports: [{port: mesh, protocol: TCP}]
    - ports:
        {{- range $kind, $port := .Values.broker.service.ports }}
        - {port: {{ $kind }}, protocol: {{ eq $kind "quic" | ternary "UDP" "TCP" }}}
        {{- end }}
    {{- with .Values.broker.proxyService.ports }}
    - ports:
        {{- range $kind, $port := . }}
        - {port: {{ $kind }}-proxy, protocol: TCP}
        {{- end }}
      {{- with $.Values.networkPolicy.proxyFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with $metrics }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: http, protocol: TCP}]
    {{- end }}
{{- end }}
