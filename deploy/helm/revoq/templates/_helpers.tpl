{{/*
Templates that several manifests share. Those that depend on the component take (list $ COMPONENT).

`helm upgrade --reuse-values` does not add the defaults of a newer chart, so `jobs` and `podMonitor` may be absent.
*/}}

{{- define "revoq.selector" -}}
{{- $root := index . 0 -}}
app.kubernetes.io/name: revoq
app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{- define "revoq.labels" -}}
{{- $root := index . 0 -}}
{{ include "revoq.selector" . }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{- define "revoq.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "revoq.secret" -}}
{{ .Values.existingSecret | default (printf "%s-secret" .Release.Name) }}
{{- end }}

{{/* The replicas' addresses, separated by commas. With (list $ "named"), each is NAME=HOST:PORT. With (list $ "possible"), the
list has as many replicas as a cluster can have, so that it does not change with their number. */}}
{{- define "revoq.replicas" -}}
{{- $root := index . 0 -}}
{{- $replicas := list -}}
{{- range $number := until (has "possible" . | ternary 5 (int $root.Values.control.replicas)) -}}
{{- $name := printf "%s-control-%d" $root.Release.Name $number -}}
{{- $address := printf "%s.%s-control.%s.svc:9440" $name $root.Release.Name $root.Release.Namespace -}}
{{- $replicas = append $replicas (has "named" $ | ternary (printf "%s=%s" $name $address) $address) -}}
{{- end -}}
{{ join "," $replicas }}
{{- end }}

{{/*
A container's environment: the chart's variables, then the component's `settings`, which replace those of the same name.
Takes (list $ COMPONENT VARIABLES).
*/}}
{{- define "revoq.env" -}}
{{- $component := index . 1 -}}
{{- $settings := dict -}}
{{- range $key, $value := index (index . 0).Values $component "settings" -}}
{{- $name := printf "REVOQ_%s_%s" $component $key | replace "." "_" | upper -}}
{{- if hasKey $settings $name -}}
{{- fail (printf "%s.settings has two keys for the variable %s: remove one" $component $name) -}}
{{- end -}}
{{- $_ := set $settings $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- $env := list -}}
{{- range index . 2 | fromYamlArray -}}
{{- if not (hasKey $settings .name) }}{{ $env = append $env . }}{{ end -}}
{{- end -}}
{{- range $name, $value := $settings }}{{ $env = append $env (dict "name" $name "value" $value) }}{{ end -}}
{{ toYaml $env }}
{{- end }}

{{/* A broker node's port for each protocol. All are above 1024, because the process does not run as root. */}}
{{- define "revoq.listeners" -}}
{tls: 8883, tcp: 1883, wss: 8084, ws: 8083, quic: 14567, est: 8443,
 tls-proxy: 18883, tcp-proxy: 11883, wss-proxy: 18084, ws-proxy: 18083}
{{- end }}

{{/* The DNS names of the broker nodes' Service. */}}
{{- define "revoq.service-names" -}}
{{- $name := printf "%s-broker" .Release.Name -}}
[{{ $name }}, {{ $name }}.{{ .Release.Namespace }}, {{ $name }}.{{ .Release.Namespace }}.svc]
{{- end }}

{{/* The Secret with the server certificate. Empty if the control plane issues the certificate. */}}
{{- define "revoq.tls-secret" -}}
{{- .Values.broker.tlsSecret | default (.Values.broker.certManager | empty | ternary "" (printf "%s-broker-tls" .Release.Name)) -}}
{{- end }}

{{/* A pod's labels and annotations. Takes (list $ COMPONENT VALUES), where VALUES may have podLabels and podAnnotations. */}}
{{- define "revoq.pod-metadata" -}}
{{- $values := index . 2 | default dict -}}
{{- $labels := include "revoq.labels" . | fromYaml -}}
{{- range $key, $value := $values.podLabels -}}
{{- if hasKey $labels $key }}{{ fail (printf "podLabels cannot set %s, which the chart sets: remove it" $key) }}{{ end -}}
{{- $_ := set $labels $key $value -}}
{{- end -}}
labels: {{- toYaml $labels | nindent 2 }}
{{- $annotations := dict }}
{{- if eq (index . 1) "broker" }}
{{- /* Otherwise the pod's emptyDir can keep the cluster autoscaler from removing its node. */}}
{{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict" "true" }}
{{- end }}
{{- with mergeOverwrite $annotations ($values.podAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
A pod's spec. Takes (list $ COMPONENT OVERRIDES FIELDS): the user's `podSpec`, and the component's own fields as YAML.
*/}}
{{- define "revoq.pod" -}}
{{- $spec := printf "%s\n%s" (include "revoq.pod-defaults" .) (index . 3) | fromYaml -}}
{{- with $spec.Error }}{{ fail . }}{{ end -}}
{{- range $key, $value := index . 2 -}}
{{- if has $key (list "containers" "volumes") -}}
{{- $value = concat (get $spec $key | default list) ($value | default list) -}}
{{- else if eq $key "dnsConfig" -}}
{{- $value = merge (dict) ($value | default dict) $spec.dnsConfig -}}
{{- end -}}
{{- $_ := set $spec $key $value -}}
{{- end -}}
{{ toYaml $spec }}
{{- end }}

{{- define "revoq.pod-defaults" -}}
{{- $root := index . 0 -}}
automountServiceAccountToken: false
# The environment variables that Kubernetes creates for Services could be mistaken for settings.
enableServiceLinks: false
# If DNS does not respond, a lookup fails after 4 s and is retried. By default it takes 20 s or more.
dnsConfig: {options: [{name: timeout, value: "1"}, {name: attempts, value: "2"}]}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
topologySpreadConstraints:
  {{- range $key := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "revoq.selector" $ | nindent 8 }}
  {{- end }}
{{- end }}

{{/* The fields that the containers of all jobs share. */}}
{{- define "revoq.job-container" -}}
image: {{ include "revoq.image" . }}
securityContext: {{ include "revoq.container-security" . }}
resources: {{ (.Values.jobs | default dict).resources | default dict | toJson }}
{{- end }}

{{- define "revoq.container-security" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
