{{- if not .Values.existingSecret }}
{{- $name := include "revoq.secret" . }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "revoq.labels" (list . "control") | nindent 4 }}
  annotations:
    # Backups cannot be opened without this Secret.
    helm.sh/resource-policy: keep
data:
  replicas: {{ $kept.replicas | default (randAlphaNum 48 | b64enc) }}
  brokers: {{ $kept.brokers | default (randAlphaNum 48 | b64enc) }}
{{- end }}
