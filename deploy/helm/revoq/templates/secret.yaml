{{- if not .Values.existingSecret }}
{{- if eq (toString .Values.hooks) "false" }}
{{- fail "existingSecret is needed with hooks=false: every rendering would generate a new secret, which cannot open the backups" }}
{{- end }}
{{- $name := include "revoq.secret" . }}
{{- /*
A hook creates the Secret once. It is then part of no revision, so no rollback can undo a rotation.

The Secret of a release that was installed with 0.6.0 or earlier stays in the manifest. Otherwise Helm 3 would refuse to roll back.
*/}}
{{- $deployed := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if not (dig "metadata" "annotations" "helm.sh/hook" "" $deployed) }}
{{- $kept := $deployed.data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" (list . "control") | nindent 4 }}
  annotations:
    # Backups cannot be opened without this Secret.
    helm.sh/resource-policy: keep
    {{- if not $deployed }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    {{- end }}
data:
  replicas: {{ $kept.replicas | default (randAlphaNum 48 | b64enc) }}
  brokers: {{ $kept.brokers | default (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- end }}
