{{/* A line for each key of `given` that is not among the words in `known`. Takes their `prefix` too. */}}
{{- define "bruit.unknownKeys" -}}
{{- if kindIs "map" .given }}
{{- range $key, $value := .given }}
{{- if not (or (has $key (splitList " " $.known)) (kindIs "invalid" $value)) }}
- {{ $.prefix }}{{ $key }} is no value of this chart
{{- if has (printf "%ss" $key) (splitList " " $.known) }}: did you mean {{ $.prefix }}{{ $key }}s?
{{- else if $.prefix }}, which has {{ replace " " ", " $.known }} there
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A line for each value that has no effect, in the sections that the chart knows. */}}
{{- define "bruit.ignoredValues" -}}
{{- $app := .Values.app | default dict }}
{{- range $section, $known := dict
  "app" "replicas tokenSecretName tls caConfigMapName sidecarArgs sidecarEnv buffer sidecarResources sidecarMetricsPort podLabels podSpec push pushSecretName declarePolicies"
  "image" "repository tag"
  "mesh" "release namespace"
  "monitoring" "prometheus labels endpoint sidecarEndpoint scrapeClass dashboard"
  "service" "annotations inspectHttp"
  "serviceAccounts" "enabled issuer keys audience tokenSeconds namespacePrefixes tokens"
  "storage" "size className"
}}
{{- include "bruit.unknownKeys" (dict "prefix" (printf "%s." $section) "given" (index $.Values $section) "known" $known) }}
{{- end }}
{{- include "bruit.unknownKeys" (dict "prefix" "app.buffer." "given" $app.buffer "known" "enabled size volume") }}

{{- $policies := include "bruit.pushPolicies" . }}
{{- range $queue, $to := kindIs "map" $app.push | ternary $app.push dict }}
{{- range $key, $value := omit (kindIs "map" $to | ternary $to dict) "url" "concurrency" "health" "content-type" }}
{{- if kindIs "invalid" $value }}
{{- else if not (has (replace "_" "-" $key) (splitList ", " $policies)) }}
- app.push has the unknown key {{ $key }} for {{ $queue }}. It takes url, concurrency, health, content-type, {{ $policies }}
{{- else if has (kindOf $value) (list "slice" "map") }}
- app.push needs one text or number as {{ $key }} for {{ $queue }}, as in `only: "json:/country = de,at"`
{{- else if not (include "bruit.declaresPolicies" $) }}
- app.push has the policy {{ $key }} for {{ $queue }}, which needs app.declarePolicies=true
{{- end }}
{{- end }}
{{- end }}

{{- if and $app.sidecarEnv (not (include "bruit.hasTokenSidecar" .)) }}
- app.sidecarEnv is for `bruit sidecar`: a member takes extraEnv
{{- end }}
{{- if eq .Values.mode "app" }}
{{- range $key, $instead := dict "settings" "app.sidecarArgs" "extraEnv" "app.sidecarEnv" "extraVolumes" "app.podSpec" "extraVolumeMounts" "app.podSpec" }}
{{- if index $.Values $key }}
- {{ $key }} is for nodes, and the mode app has none: use {{ $instead }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The same at the top, where a parent chart puts `global` and `enabled`. */}}
{{- define "bruit.unknownSections" -}}
{{- $known := cat
  "global enabled mode mesh image imagePullSecrets secretName settings extraEnv extraVolumes extraVolumeMounts preStopArgs"
  "podAnnotations service serviceAccounts resources nodeSelector tolerations terminationGracePeriodSeconds replicas storage"
  "priorityClassName hostPath maxUnavailable app monitoring"
}}
{{- include "bruit.unknownKeys" (dict "prefix" "" "given" .Values "known" $known) }}
{{- end }}
