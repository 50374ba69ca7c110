{{/*
Templates that several manifests share. Those that depend on the component take (list $ COMPONENT).

`helm upgrade --reuse-values` does not add the defaults of a newer chart, so any value that an earlier release lacks may be
absent.
*/}}

{{/* The prefix of all names, and the instance label. */}}
{{- define "revoq.name" -}}
{{ .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{- define "revoq.selector" -}}
{{- $root := index . 0 -}}
app.kubernetes.io/name: revoq
app.kubernetes.io/instance: {{ include "revoq.name" $root | quote }}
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
{{ .Values.existingSecret | default (printf "%s-secret" (include "revoq.name" .)) }}
{{- end }}

{{/* The replicas' addresses, separated by commas. With (list $ "named"), each is NAME=HOST:PORT. With (list $ "possible"), the
list has as many replicas as a cluster can have, so that it does not change with their number. */}}
{{- define "revoq.replicas" -}}
{{- $root := index . 0 -}}
{{- $replicas := list -}}
{{- range $number := until (has "possible" . | ternary 5 (int $root.Values.control.replicas)) -}}
{{- $name := printf "%s-control-%d" (include "revoq.name" $root) $number -}}
{{- $address := printf "%s.%s-control.%s.svc:9440" $name (include "revoq.name" $root) $root.Release.Namespace -}}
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

{{/* The DNS names of the broker nodes' Services. */}}
{{- define "revoq.service-names" -}}
{{- $suffixes := list "" -}}
{{- range include "revoq.broker-ports" . | fromYaml }}{{ if eq .service "-quic" }}{{ $suffixes = list "" "-quic" }}{{ end }}{{ end -}}
{{- range $suffixes }}
{{- $name := printf "%s-broker%s" (include "revoq.name" $) . }}
- {{ $name }}
- {{ $name }}.{{ $.Release.Namespace }}
- {{ $name }}.{{ $.Release.Namespace }}.svc
- {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain | default "cluster.local" }}
{{- end }}
{{- end }}

{{/* The Secret with the server certificate. Empty if the control plane issues the certificate. */}}
{{- define "revoq.tls-secret" -}}
{{- .Values.broker.tlsSecret | default (.Values.broker.certManager | empty | ternary "" (printf "%s-broker-tls" (include "revoq.name" .))) -}}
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
{{- /* A broker node reads its file only when it starts. */}}
{{- with include "revoq.broker-file" (index . 0) }}{{ $_ := set $annotations "revoq/config-checksum" (sha256sum .) }}{{ end }}
{{- end }}
{{- with mergeOverwrite $annotations ($values.podAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
A pod's spec. Takes (list $ COMPONENT VALUES FIELDS). VALUES may have `podSpec` and the `extra` lists, and FIELDS is the
component's own YAML.
*/}}
{{- define "revoq.pod" -}}
{{- $spec := printf "%s\n%s" (include "revoq.pod-defaults" .) (index . 3) | fromYaml -}}
{{- with $spec.Error }}{{ fail . }}{{ end -}}
{{- $values := index . 2 | default dict -}}
{{- $container := first $spec.containers -}}
{{- with (index . 0).Values.image.pullPolicy }}{{ $_ := set $container "imagePullPolicy" . }}{{ end -}}
{{- range $variable := $values.extraEnv -}}
{{- $others := list -}}
{{- range $container.env }}{{ if ne .name $variable.name }}{{ $others = append $others . }}{{ end }}{{ end -}}
{{- $_ := set $container "env" (append $others $variable) -}}
{{- end -}}
{{- with $values.extraEnvFrom }}{{ $_ := set $container "envFrom" (concat ($container.envFrom | default list) .) }}{{ end -}}
{{- with $values.extraVolumeMounts }}{{ $_ := set $container "volumeMounts" (concat ($container.volumeMounts | default list) .) }}{{ end -}}
{{- with $values.extraVolumes }}{{ $_ := set $spec "volumes" (concat ($spec.volumes | default list) .) }}{{ end -}}
{{- range $key, $value := $values.podSpec -}}
{{- if has $key (list "containers" "volumes") -}}
{{- $value = concat (get $spec $key | default list) ($value | default list) -}}
{{- else if eq $key "dnsConfig" -}}
{{- $value = merge (dict) ($value | default dict) $spec.dnsConfig -}}
{{- else if and (eq $key "affinity") $value -}}
{{- $value = merge (dict) $value (omit ($spec.affinity | default dict) (hasKey $value "podAntiAffinity" | ternary "podAntiAffinity" "")) -}}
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
{{- if has (index . 1) (list "control" "broker") }}
{{- /* The scheduler ignores all spread constraints on a node that lacks the key of one, so none may name the zone. */}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "revoq.selector" $ | nindent 8 }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range $key := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ $key }}
          labelSelector:
            matchLabels: {{- include "revoq.selector" $ | nindent 14 }}
      {{- end }}
{{- end }}
{{- end }}

{{/*
A Service. Takes (list $ COMPONENT SUFFIX VALUES SPEC PORTS). VALUES may have `type`, `annotations` and a `spec`, whose fields
replace those of SPEC.
*/}}
{{- define "revoq.service" -}}
{{- $root := index . 0 -}}
{{- $values := index . 3 | default dict -}}
{{- $spec := index . 4 -}}
{{- with $values.type }}{{ $_ := set $spec "type" . }}{{ end -}}
{{- range $key, $value := omit ($values.spec | default dict) "selector" "ports" }}{{ $_ := set $spec $key $value }}{{ end -}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "revoq.name" $root }}{{ index . 2 }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" . | nindent 4 }}
  {{- with $values.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $spec }}{{ toYaml . | nindent 2 }}{{ end }}
  selector: {{- include "revoq.selector" . | nindent 4 }}
  ports:
    {{- range index . 5 }}
    - name: {{ .name | quote }}
      port: {{ int .port }}
      targetPort: {{ .target | quote }}
      protocol: {{ .protocol | default "TCP" }}
      {{- with .nodePort }}
      nodePort: {{ int . }}
      {{- end }}
    {{- end }}
{{ end }}

{{/* Whether the Jobs can rely on Helm hooks. Empty if not. */}}
{{- define "revoq.has-hooks" -}}
{{- if and .Values.control.resize (ne (toString .Values.hooks) "false") }}true{{ end -}}
{{- end }}

{{/*
A Job that belongs to an installation or upgrade. Takes (list $ COMPONENT VALUES FIELDS HOOKS SPEC).

If HOOKS is empty, it is applied with the other manifests. A Job is immutable and runs once, so each rendering then gives it a new
name. A name derived from the values would skip the Job on a return to earlier values. Argo CD does not compare hooks.
*/}}
{{- define "revoq.release-job" -}}
{{- $root := index . 0 -}}
{{- $hooks := index . 4 -}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "revoq.name" $root }}-{{ index . 1 }}{{ if not $hooks }}-{{ randAlphaNum 8 | lower }}{{ end }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- include "revoq.labels" . | nindent 4 }}
  annotations:
    {{- if $hooks }}
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- else }}
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    helm.toolkit.fluxcd.io/driftDetection: disabled
    {{- end }}
spec:
  {{- index . 5 | trim | nindent 2 }}
  {{- if not $hooks }}
  ttlSecondsAfterFinished: 3600
  {{- end }}
  template:
    metadata: {{- include "revoq.pod-metadata" . | nindent 6 }}
    spec: {{- include "revoq.pod" . | nindent 6 }}
{{ end }}

{{/* How long a Job of a CronJob may take. A pod that cannot start would otherwise block all later runs. */}}
{{- define "revoq.cron-deadline" -}}
activeDeadlineSeconds: {{ (.Values.jobs | default dict).deadlineSeconds | default 3600 | int }}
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
