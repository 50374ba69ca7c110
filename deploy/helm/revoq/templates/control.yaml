{{- $name := printf "%s-control" .Release.Name }}
{{- $labels := include "revoq.labels" (list . "control") }}
{{- $selector := include "revoq.selector" (list . "control") }}
{{- if gt (len .Release.Name) 44 }}
{{- fail "the release name is too long for the pods of a StatefulSet: use at most 44 characters" }}
{{- end }}
{{- /* Kubernetes would reject the change too, but only after Helm has applied part of the upgrade. */}}
{{- $size := .Values.control.storage.size }}
{{- $deployedSize := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "revoq/storage-size" $size }}
{{- if ne $size $deployedSize }}
{{- fail (printf "control.storage.size is %s in the StatefulSet %s, which cannot change it: follow docs/operations/kubernetes.md#grow-the-volumes" $deployedSize $name) }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # Replicas must reach each other to become ready, and they serve revocations while the message log has no quorum.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: grpc, port: 9440, targetPort: grpc, protocol: TCP}
    - {name: http, port: 9441, targetPort: http, protocol: TCP}
{{- $admin := .Values.control.adminService | default dict }}
{{- if $admin.type }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-admin
  labels: {{- $labels | nindent 4 }}
  {{- with $admin.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $admin.type }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: grpc, port: 9440, targetPort: grpc, protocol: TCP}
{{- end }}
{{- $revocation := .Values.control.revocationService | default dict }}
{{- if $revocation.type }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-revocation
  labels: {{- $labels | nindent 4 }}
  {{- with $revocation.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $revocation.type }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: http, port: 80, targetPort: revocation, protocol: TCP}
{{- end }}
{{- with .Values.control.web.tlsSecret }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-web
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: web, port: 443, targetPort: web, protocol: TCP}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    revoq/storage-size: {{ $size | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.control.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata: {{- include "revoq.pod-metadata" (list . "control" .Values.control) | nindent 6 }}
    spec: {{- include "revoq.pod" (list . "control" .Values.control.podSpec (include "revoq.control-pod" .)) | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.control.storage.class }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $size }}}}
---
apiVersion: {{ .Capabilities.APIVersions.Has "policy/v1" | ternary "policy/v1" "policy/v1beta1" }}
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
