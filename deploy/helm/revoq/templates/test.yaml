{{- define "revoq.test-pod" -}}
restartPolicy: Never
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {statefulset.kubernetes.io/pod-name: {{ include "revoq.name" . }}-control-0}
containers:
  - name: test
    {{- include "revoq.job-container" . | nindent 4 }}
    command: [revoqctl, cluster, nodes]
    env:
      - {name: REVOQ_CONTEXT, value: /var/lib/revoq}
      - name: REVOQ_CONTROL_SECRET
        valueFrom: {secretKeyRef: {name: {{ include "revoq.secret" . | quote }}, key: replicas}}
    volumeMounts:
      - {name: data, mountPath: /var/lib/revoq, readOnly: true}
volumes:
  - {name: data, persistentVolumeClaim: {claimName: data-{{ include "revoq.name" . }}-control-0}}
{{- end }}

{{- if ne (toString .Values.hooks) "false" }}
{{- $podSpec := omit (.Values.control.podSpec | default dict) "affinity" "containers" "initContainers" "volumes" "restartPolicy" }}
# `helm test` checks that a majority of the replicas responds. It uses the credentials on the first replica's volume.
apiVersion: v1
kind: Pod
{{- $metadata := include "revoq.pod-metadata" (list . "test" .Values.jobs) | fromYaml }}
metadata:
  name: {{ include "revoq.name" . }}-test
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- toYaml $metadata.labels | nindent 4 }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  annotations: {{- merge $hook ($metadata.annotations | default dict) | toYaml | nindent 4 }}
spec: {{- include "revoq.pod" (list . "test" (dict "podSpec" $podSpec) (include "revoq.test-pod" .)) | nindent 2 }}
{{- end }}
