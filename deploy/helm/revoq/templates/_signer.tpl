{{/* Access to Vault, for the replicas. `vault` and any of its values may be absent after `helm upgrade --reuse-values`. */}}

{{- define "revoq.vault-env" -}}
{{- $vault := .Values.vault | default dict -}}
{{- if $vault.address }}
{{- if eq (empty $vault.role) (empty $vault.tokenSecret) }}{{ fail "set exactly one of vault.role and vault.tokenSecret" }}{{ end }}
- {name: REVOQ_CONTROL_SIGNER_VAULT, value: {{ $vault.address | quote }}}
- {name: REVOQ_CONTROL_SIGNER_VAULT_TOKEN_FILE, value: /etc/vault/token}
{{- range $name, $value := dict "MOUNT" $vault.mount "NAMESPACE" $vault.namespace "ROLE" $vault.role "AUTH_MOUNT" $vault.authMount }}
{{- with $value }}
- {name: REVOQ_CONTROL_SIGNER_VAULT_{{ $name }}, value: {{ . | quote }}}
{{- end }}
{{- end }}
{{- if $vault.caConfigMap }}
- {name: REVOQ_CONTROL_SIGNER_VAULT_CA, value: /etc/vault/ca.crt}
{{- end }}
{{- else if compact (values $vault) }}
{{- fail "the values of vault need vault.address" }}
{{- end }}
{{- end }}

{{- define "revoq.vault-volume" -}}
{{- $vault := .Values.vault | default dict -}}
{{- if $vault.address }}
- name: revoq-vault
  projected:
    sources:
      {{- if $vault.tokenSecret }}
      - secret: {name: {{ $vault.tokenSecret | quote }}, items: [{key: token, path: token}]}
      {{- else }}
      - serviceAccountToken: {path: token, expirationSeconds: 3600{{ with $vault.audience }}, audience: {{ . | quote }}{{ end }}}
      {{- end }}
      {{- with $vault.caConfigMap }}
      - configMap: {name: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}]}
      {{- end }}
{{- end }}
{{- end }}
