{{- $name := printf "%s-control" (include "revoq.name" .) }}
{{- $labels := include "revoq.labels" (list . "control") }}
{{- $selector := include "revoq.selector" (list . "control") }}
{{- if gt (len (include "revoq.name" .)) 44 }}
{{- fail "the release name is too long for the pods of a StatefulSet: use at most 44 characters, or set fullnameOverride" }}
{{- end }}
{{- /* Kubernetes would reject the change too, but only after Helm has applied part of the upgrade. */}}
{{- $size := .Values.control.storage.size }}
{{- $deployed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $deployedSize := $deployed | dig "metadata" "annotations" "revoq/storage-size" $size }}
{{- if ne $size $deployedSize }}
{{- fail (printf "control.storage.size is %s in the StatefulSet %s, which cannot change it: follow docs/operations/kubernetes.md#grow-the-volumes" $deployedSize $name) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- $labels | nindent 4 }}
data:
  replicas: {{ include "revoq.replicas" (list . "named") | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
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
    spec: {{- include "revoq.pod" (list . "control" .Values.control (include "revoq.control-pod" .)) | nindent 6 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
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
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
